//! [`Client`]: sends each request once, to one endpoint. Its clones share their connections, which stay open.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

#[derive(Clone)]
pub struct Client(holdfast_testkit_s3::Client);

pub struct Reply {
    pub status: u16,
    pub body: Value,
}

impl Client {
    /// It uses the first URL. `authority`: the only one that it trusts, as PEM.
    pub fn new(urls: Vec<String>, key_id: &str, secret: &str, authority: &str) -> Result<Client> {
        Ok(Client(holdfast_testkit_s3::Client::new(urls, key_id, secret, authority)?.for_service("dynamodb")))
    }

    /// A client of the endpoint with this number, counted round.
    pub fn at(&self, number: usize) -> Client {
        Client(self.0.at(number))
    }

    pub async fn send(&self, operation: &str, request: &Value) -> Result<Reply> {
        let target = format!("DynamoDB_20120810.{operation}");
        let headers = [("content-type", "application/x-amz-json-1.0"), ("x-amz-target", &target)];
        let reply = self.0.send("POST /", &headers, serde_json::to_vec(request)?).await?;
        let body =
            serde_json::from_slice(&reply.body).with_context(|| format!("status {} without JSON", reply.status))?;
        Ok(Reply { status: reply.status, body })
    }

    /// For a request that must succeed.
    pub async fn call(&self, operation: &str, request: &Value) -> Result<Value> {
        self.send(operation, request).await?.success()
    }

    /// Its items have a [`key`]. It may exist already.
    pub async fn create_table(&self, table: &str) -> Result<()> {
        self.create(table, None).await
    }

    /// The same with a global index of whole items. It has the name of the string attribute that is its key.
    pub async fn create_table_with_index(&self, table: &str, attribute: &str) -> Result<()> {
        self.create(table, Some(attribute)).await
    }

    async fn create(&self, table: &str, index: Option<&str>) -> Result<()> {
        let schema = |name| json!([{ "AttributeName": name, "KeyType": "HASH" }]);
        let definition = |name| json!({ "AttributeName": name, "AttributeType": "S" });
        let mut request = json!({
            "TableName": table,
            "AttributeDefinitions": std::iter::once("id").chain(index).map(definition).collect::<Value>(),
            "KeySchema": schema("id"),
            "BillingMode": "PAY_PER_REQUEST",
        });
        if let Some(name) = index {
            request["GlobalSecondaryIndexes"] =
                json!([{ "IndexName": name, "KeySchema": schema(name), "Projection": { "ProjectionType": "ALL" } }]);
        }
        let reply = self.send("CreateTable", &request).await?;
        if reply.code() == "ResourceInUseException" { Ok(()) } else { reply.success().map(drop) }
    }

    /// The item has the text as its attribute `content`.
    pub async fn put(&self, table: &str, id: &str, text: &str) -> Result<()> {
        let request = json!({ "TableName": table, "Item": { "id": { "S": id }, "content": { "S": text } } });
        self.call("PutItem", &request).await.map(drop)
    }

    /// The text that [`Client::put`] has stored.
    pub async fn get(&self, table: &str, id: &str) -> Result<Option<String>> {
        let answer =
            self.call("GetItem", &json!({ "TableName": table, "Key": key(id), "ConsistentRead": true })).await?;
        Ok(answer["Item"]["content"]["S"].as_str().map(str::to_owned))
    }

    pub async fn delete(&self, table: &str, id: &str) -> Result<()> {
        self.call("DeleteItem", &json!({ "TableName": table, "Key": key(id) })).await.map(drop)
    }

    /// The items of all pages, with the attributes of the projection.
    pub async fn scan(&self, table: &str, projection: &str) -> Result<Vec<Value>> {
        self.scan_pages(json!({ "TableName": table, "ProjectionExpression": projection, "ConsistentRead": true })).await
    }

    /// The items of all pages of any scan.
    pub async fn scan_pages(&self, mut request: Value) -> Result<Vec<Value>> {
        let mut items = Vec::new();
        loop {
            let mut page = self.call("Scan", &request).await?;
            items.append(page["Items"].as_array_mut().context("a page must have items")?);
            match page["LastEvaluatedKey"].take() {
                Value::Null => return Ok(items),
                last_key => request["ExclusiveStartKey"] = last_key,
            }
        }
    }
}

impl Reply {
    pub fn success(self) -> Result<Value> {
        ensure!(self.status == 200, "status {}: {}", self.status, self.body);
        Ok(self.body)
    }

    /// That of the error, or else `OK`.
    pub fn code(&self) -> &str {
        if self.status == 200 {
            return "OK";
        }
        self.body["__type"].as_str().and_then(|name| name.rsplit('#').next()).unwrap_or_default()
    }
}

pub fn key(id: impl ToString) -> Value {
    json!({ "id": { "S": id.to_string() } })
}

/// The value of an attribute of the type `N`.
pub fn number(attribute: &Value) -> Result<i64> {
    Ok(attribute["N"].as_str().with_context(|| format!("{attribute} is no number"))?.parse()?)
}
