//! Each of Amazon's limits, at its value and just above.

use serde_json::{Value, json};

use crate::store::{
    Signer, Store, in_shop, index, item, key, key_schema, length, list, merged, string_attributes, table,
};

impl Store {
    async fn assert_limit(&self, operation: &str, limit: usize, cause: &str, parameters: impl Fn(usize) -> Value) {
        let answer = self.call(operation, parameters(limit + 1)).await;
        answer.assert_refused("#ValidationException");
        answer.assert_refused(cause);
        self.ok(operation, parameters(limit)).await;
    }
}

fn text(length: usize) -> String {
    "x".repeat(length)
}

fn sized_item(number: usize, bytes: usize) -> Value {
    item("a", format!("{number:03}"), json!({"S": text(bytes - "pas000v".len())}))
}

fn put(value: Value) -> Value {
    json!({"Item": item(1, 1, value)})
}

#[tokio::test(start_paused = true)]
async fn items_have_their_limits() {
    let store = Store::start().await;
    store.assert_limit("PutItem", 400 << 10, "Item size", |bytes| json!({"Item": sized_item(0, bytes)})).await;
    let update =
        |bytes| json!({"Key": key("a", "000"), "AttributeUpdates": {"v": {"Value": sized_item(0, bytes)["v"]}}});
    store.assert_limit("UpdateItem", 400 << 10, "Item size to update", update).await;
    store.assert_limit("PutItem", 2048, "hashkey", |bytes| json!({"Item": key(text(bytes), 1)})).await;
    store.assert_limit("GetItem", 1024, "range keys", |bytes| json!({"Key": key(1, text(bytes))})).await;
    store.assert_limit("PutItem", 65_535, "name", |bytes| put(json!({"M": {text(bytes): {"NULL": true}}}))).await;
    let nest = |levels| put((1..levels).fold(json!({"N": "1"}), |value, _| json!({"M": {"m": value}})));
    store.assert_limit("PutItem", 32, "Nesting", nest).await;
    assert_eq!(store.ok("GetItem", json!({"Key": key(1, 1)})).await, nest(32));
    store.assert_limit("PutItem", 38, "significant", |digits| put(json!({"N": "9".repeat(digits)}))).await;
    store.assert_limit("PutItem", 125, "overflow", |power| put(json!({"N": format!("1e{power}")}))).await;
    store.assert_limit("PutItem", 130, "underflow", |power| put(json!({"N": format!("1e-{power}")}))).await;
}

#[tokio::test(start_paused = true)]
async fn expressions_have_their_limits() {
    let store = Store::start().await;
    let filter = |text: String| json!({"FilterExpression": text});
    store.assert_limit("Scan", 4096, "expression size", |bytes| filter(format!("{:bytes$}", "a = b"))).await;
    store.assert_limit("Scan", 300, "operators", |count| filter("NOT ".repeat(count - 1) + "a = b")).await;
    store.assert_limit("Scan", 100, "operands", |count| filter(format!("a IN (b{})", ",b".repeat(count - 1)))).await;
    store.assert_limit("Scan", 32, "nesting", |levels| filter("a.".repeat(levels - 1) + "a = b")).await;
    let compare = |name: &str, bytes| json!({"FilterExpression": format!("a = {name}"), "ExpressionAttributeValues": {name: {"S": text(bytes)}}});
    store.assert_limit("Scan", 255, "too long", |bytes| compare(&format!(":{}", text(bytes - 1)), 1)).await;
    store.assert_limit("Scan", 2 << 20, "2 MB", |bytes| compare(":v", bytes - 2)).await;
    store.assert_limit("Scan", 1_000_000, "totalSegments", |count| json!({"Segment": 0, "TotalSegments": count})).await;
}

#[tokio::test(start_paused = true)]
async fn batches_and_transactions_have_their_limits() {
    let store = Store::start().await;
    store.ok("CreateTable", table("other", json!({}))).await;
    let puts = |count| list(count, |number| json!({"PutRequest": {"Item": key(number, 1)}}));
    store.assert_limit("BatchWriteItem", 25, "length", |count| json!({"RequestItems": {"shop": puts(count)}})).await;
    let in_two_tables = |count| json!({"RequestItems": {"shop": puts(count - 1), "other": puts(1)}});
    store.assert_limit("BatchWriteItem", 25, "Too many", in_two_tables).await;
    let gets = |count| json!({"RequestItems": {"shop": {"Keys": list(count, |number| key(number, 1))}}});
    store.assert_limit("BatchGetItem", 100, "length", gets).await;
    let actions = |verb: &str, count| json!({"TransactItems": list(count, |number| json!({verb: in_shop(json!({"Key": key(number, 1)}))}))});
    store.assert_limit("TransactGetItems", 100, "length", |count| actions("Get", count)).await;
    let deletions = |count, length| merged(actions("Delete", count), json!({"ClientRequestToken": text(length)}));
    store.assert_limit("TransactWriteItems", 100, "length", |count| deletions(count, 1)).await;
    store.assert_limit("TransactWriteItems", 36, "clientRequestToken", |length| deletions(1, length)).await;
}

#[tokio::test(start_paused = true)]
async fn a_transaction_has_four_megabytes() {
    let store = Store::start().await;
    let puts = |bytes: usize| {
        let put = |number| json!({"Put": in_shop(json!({"Item": sized_item(number, (bytes + number) / 16)}))});
        json!({"TransactItems": list(16, put), "ClientRequestToken": "token"})
    };
    store.assert_limit("TransactWriteItems", 4 << 20, "4 MB", puts).await;
    let gets = list(16, |number| json!({"Get": in_shop(json!({"Key": key("a", format!("{number:03}"))}))}));
    store.ok("TransactGetItems", json!({"TransactItems": gets})).await;
    store.ok("PutItem", json!({"Item": sized_item(0, (256 << 10) + 1)})).await;
    store.call("TransactGetItems", json!({"TransactItems": gets})).await.assert_refused("4 MB");
}

#[tokio::test(start_paused = true)]
async fn the_copies_of_repeated_values_count_for_the_whole_transaction() {
    let store = Store::start().await;
    // Each of these takes about 20 KB of memory.
    for value in [json!({"S": text(20_000)}), json!({"L": list(30, |_| json!({"M": {"a": {"S": ""}}}))})] {
        let check = |number| {
            let condition = format!("NOT a IN (:v{})", ",:v".repeat(99));
            let action = json!({"ConditionExpression": condition, "ExpressionAttributeValues": {":v": value}});
            json!({"ConditionCheck": merged(action, in_shop(json!({"Key": key(number, 1)})))})
        };
        store.assert_limit("TransactWriteItems", 2, "4 MB", |count| json!({"TransactItems": list(count, check)})).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_ends_at_one_megabyte_and_a_batch_at_sixteen() {
    let store = Store::start().await;
    for number in 0..65 {
        store.ok("PutItem", json!({"Item": sized_item(number, 256 << 10)})).await;
    }
    let page = store.ok("Scan", json!({"Select": "COUNT"})).await;
    assert_eq!(page, json!({"Count": 4, "ScannedCount": 4, "LastEvaluatedKey": key("a", "003")}));
    let request = json!({"Keys": list(65, |number| key("a", format!("{number:03}"))), "ProjectionExpression": "p"});
    let batch = store.ok("BatchGetItem", json!({"RequestItems": {"shop": request}})).await;
    assert_eq!(length(&batch["Responses"]["shop"]), 64);
    let rest = store.ok("BatchGetItem", json!({"RequestItems": batch["UnprocessedKeys"]})).await;
    assert_eq!(rest, json!({"Responses": {"shop": [{"p": {"S": "a"}}]}, "UnprocessedKeys": {}}));
}

#[tokio::test(start_paused = true)]
async fn a_request_has_sixteen_megabytes() {
    let store = Store::start().await;
    for (bytes, status) in [(16 << 20, 200), ((16 << 20) + 1, 413)] {
        let body = format!(r#"{{"x":"{}"}}"#, text(bytes - 8));
        assert_eq!(store.send(Signer::default().request("ListTables", body)).await.status, status);
    }
}

#[tokio::test(start_paused = true)]
async fn tables_have_their_limits() {
    let store = Store::start().await;
    store.assert_limit("CreateTable", 255, "tableName", |length| table(&text(length), json!({}))).await;
    store.assert_limit("ListTables", 100, "limit", |limit| json!({"Limit": limit})).await;
    let keys = |name: &str| json!({"KeySchema": key_schema("p", name), "AttributeDefinitions": string_attributes(&["p", name])});
    store.assert_limit("CreateTable", 255, "attributeName", |length| table("key", keys(&text(length)))).await;
    let numbered_index = |number| index(&format!("index{number}"), "p", "s");
    for (kind, limit) in [("LocalSecondaryIndexes", 5), ("GlobalSecondaryIndexes", 20)] {
        store
            .assert_limit("CreateTable", limit, kind, |count| table(kind, json!({kind: list(count, numbered_index)})))
            .await;
    }
    let addition = json!({"GlobalSecondaryIndexUpdates": [{"Create": numbered_index(20)}]});
    store.call("UpdateTable", table("GlobalSecondaryIndexes", addition)).await.assert_refused("LimitExceeded");
    let including = |indexes: usize, attributes: usize| {
        let index = |number| {
            let names = list((attributes + number) / indexes, |name| json!(name.to_string()));
            merged(
                numbered_index(number),
                json!({"Projection": {"ProjectionType": "INCLUDE", "NonKeyAttributes": names}}),
            )
        };
        table(&format!("with{indexes}"), json!({"GlobalSecondaryIndexes": list(indexes, index)}))
    };
    store.assert_limit("CreateTable", 20, "nonKeyAttributes", |count| including(1, count)).await;
    store.assert_limit("CreateTable", 100, "projected attributes", |count| including(10, count)).await;
}

#[tokio::test(start_paused = true)]
async fn tags_have_their_limits() {
    let store = Store::start().await;
    let request = |tags| json!({"ResourceArn": "arn:aws:dynamodb:any:1:table/shop", "Tags": tags});
    let tag = |key_length, value_length| json!({"Key": text(key_length), "Value": "ü".repeat(value_length)});
    store.assert_limit("TagResource", 128, "key", |length| request(json!([tag(length, 0)]))).await;
    store.assert_limit("TagResource", 256, "value", |length| request(json!([tag(128, length)]))).await;
    store.assert_limit("TagResource", 50, "Tags", |count| request(list(count - 1, |number| tag(number + 1, 0)))).await;
}
