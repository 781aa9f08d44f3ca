//! A store as a client sees it. Its table `shop` has the string keys `p` and `s`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_service_signature::{ALGORITHM, Claim, Head, Secret};
use holdfast_table_engine::{Access, AccessKey};
use holdfast_table_gateway::Gateway;
use holdfast_table_parts::Client;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::body::Body;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::parts::{Parts, now_ms};

pub struct Store {
    pub parts: Arc<Parts>,
    pub gateway: Gateway,
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub body: Value,
}

pub struct Signer {
    pub key_id: &'static str,
    pub secret: &'static str,
    pub service: &'static str,
    pub signed_headers: &'static str,
    pub time_ms: u64,
}

impl Store {
    pub async fn start() -> Self {
        let store = Self::with_new_gateway(&Parts::start().await);
        store.set_key("secret", Access::Owner).await;
        // A table begins on the parts that the store has at its creation.
        let client = Client::new(store.parts.clone(), 2);
        let began = tokio::time::Instant::now();
        while !client.status().await.is_ok_and(|status| status.is_served && status.parts.len() == 3) {
            assert!(began.elapsed() < Duration::from_secs(60), "the store does not get its three parts");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        store.ok("CreateTable", table("shop", json!({}))).await;
        store
    }

    pub fn with_new_gateway(parts: &Arc<Parts>) -> Self {
        Self { parts: parts.clone(), gateway: Gateway::new(Arc::new(Client::new(parts.clone(), 1)), Arc::default()) }
    }

    /// Changes the key without the knowledge of the gateway.
    pub async fn set_key(&self, secret: &str, access: Access) {
        let key = AccessKey { name: "key".into(), id: "ID".into(), secret: secret.into(), access };
        Client::new(self.parts.clone(), 2).put_key(key).await.unwrap();
    }

    pub async fn send(&self, request: Request<impl Body<Data = Bytes> + Unpin>) -> Answer {
        let (head, body) = self.gateway.answer(request).await.into_parts();
        let text = body.collect().await.unwrap().to_bytes();
        let body = if text.is_empty() { Value::Null } else { serde_json::from_slice(&text).unwrap() };
        Answer { status: head.status.as_u16(), body }
    }

    /// The table is `shop` unless the parameters name another.
    pub async fn call(&self, operation: &str, parameters: Value) -> Answer {
        self.send(Signer::default().request(operation, in_shop(parameters).to_string())).await
    }

    pub async fn ok(&self, operation: &str, parameters: Value) -> Value {
        let answer = self.call(operation, parameters).await;
        assert_eq!(answer.status, 200, "{operation}: {}", answer.body);
        answer.body
    }
}

impl Answer {
    /// `cause` is a part of the type or message.
    #[track_caller]
    pub fn assert_refused(&self, cause: &str) {
        let text = self.body.to_string();
        assert!(self.status == 400 && text.contains(cause), "{} {text:.500} lacks {cause}", self.status);
    }
}

impl Default for Signer {
    fn default() -> Self {
        let signed_headers = "host;x-amz-date;x-amz-target";
        Self { key_id: "ID", secret: "secret", service: "dynamodb", signed_headers, time_ms: now_ms() }
    }
}

impl Signer {
    pub fn request(&self, operation: &str, body: impl Into<Bytes>) -> Request<Full<Bytes>> {
        let body = body.into();
        let claim = Claim::unsigned(self.service, "here", self.key_id, self.time_ms, self.signed_headers);
        let target = format!("DynamoDB_20120810.{operation}");
        let headers =
            vec![("host", &b"store"[..]), ("x-amz-date", claim.time.as_bytes()), ("x-amz-target", target.as_bytes())];
        let head = Head { method: "POST", path: "/", query: &[], headers };
        let signature = claim.sign(&head, &hex::encode(Sha256::digest(&body)), &Secret::new(self.secret));
        let Claim { key_id, scope, signed_headers, .. } = &claim;
        let authorization =
            format!("{ALGORITHM} Credential={key_id}/{scope}, SignedHeaders={signed_headers}, Signature={signature}");
        let request =
            head.headers.iter().fold(Request::post("/"), |request, (name, value)| request.header(*name, *value));
        request.header("authorization", authorization).body(Full::new(body)).unwrap()
    }
}

pub fn merged(mut object: Value, mut additions: Value) -> Value {
    object.as_object_mut().unwrap().append(additions.as_object_mut().unwrap());
    object
}

pub fn in_shop(parameters: Value) -> Value {
    merged(json!({"TableName": "shop"}), parameters)
}

pub fn key(partition: impl ToString, sort: impl ToString) -> Value {
    json!({"p": {"S": partition.to_string()}, "s": {"S": sort.to_string()}})
}

/// An item whose attribute `v` has this value.
pub fn item(partition: impl ToString, sort: impl ToString, value: Value) -> Value {
    merged(key(partition, sort), json!({"v": value}))
}

pub fn key_schema(partition: &str, sort: &str) -> Value {
    json!([{"AttributeName": partition, "KeyType": "HASH"}, {"AttributeName": sort, "KeyType": "RANGE"}])
}

pub fn string_attributes(names: &[&str]) -> Value {
    names.iter().map(|name| json!({"AttributeName": name, "AttributeType": "S"})).collect()
}

pub fn index(name: &str, partition: &str, sort: &str) -> Value {
    json!({"IndexName": name, "KeySchema": key_schema(partition, sort), "Projection": {"ProjectionType": "KEYS_ONLY"}})
}

/// The parameters of CreateTable for a table like `shop`.
pub fn table(name: &str, changes: Value) -> Value {
    let parameters = json!({
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": key_schema("p", "s"),
        "AttributeDefinitions": string_attributes(&["p", "s"]),
    });
    merged(parameters, changes)
}

pub fn list(count: usize, element: impl Fn(usize) -> Value) -> Value {
    (0..count).map(element).collect()
}

pub fn length(list: &Value) -> usize {
    list.as_array().unwrap().len()
}
