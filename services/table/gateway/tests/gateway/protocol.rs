//! Signatures, headers, and senders that are slow or send nonsense.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use holdfast_table_engine::Access;
use http_body_util::StreamBody;
use hyper::Request;
use hyper::body::{Body, Frame};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::parts::now_ms;
use crate::store::{Signer, Store, in_shop, index, item, key, merged, table};

/// A request that names a valid key, sends some bytes, and then nothing more.
fn stalling_request(bytes: usize) -> Request<impl Body<Data = Bytes> + Unpin> {
    let frames = stream::iter([Ok::<_, !>(Frame::data(Bytes::from(vec![0; bytes])))]).chain(stream::pending());
    Signer { secret: "unknown", ..Signer::default() }.request("PutItem", "").map(|_| StreamBody::new(frames))
}

/// The JSON pointers of everything within a value.
fn pointers(value: &Value) -> Vec<String> {
    let steps: Vec<String> = match value {
        Value::Object(members) => members.keys().map(|name| format!("/{name}")).collect(),
        Value::Array(elements) => (0..elements.len()).map(|position| format!("/{position}")).collect(),
        _ => Vec::new(),
    };
    let mut all_pointers = steps.clone();
    for step in steps {
        all_pointers.extend(pointers(value.pointer(&step).unwrap()).iter().map(|rest| format!("{step}{rest}")));
    }
    all_pointers
}

#[tokio::test(start_paused = true)]
async fn a_signature_covers_key_time_service_operation_and_body() {
    let store = Store::start().await;
    let cases = [
        (Signer { key_id: "other", ..Signer::default() }, "#UnrecognizedClientException"),
        (Signer { secret: "other", ..Signer::default() }, "#InvalidSignatureException"),
        (Signer { service: "s3", ..Signer::default() }, "dynamodb/aws4_request"),
        (Signer { signed_headers: "host;x-amz-date", ..Signer::default() }, "x-amz-target is not signed"),
        (Signer { time_ms: now_ms() - 1_000_000, ..Signer::default() }, "Signature expired"),
        (Signer { time_ms: now_ms() + 9_000_000, ..Signer::default() }, "not yet current"),
    ];
    for (signer, cause) in cases {
        store.send(signer.request("ListTables", "{}")).await.assert_refused(cause);
    }
    let mut request = Signer::default().request("ListTables", "{}");
    *request.body_mut() = "{ }".into();
    store.send(request.clone()).await.assert_refused("#InvalidSignatureException");
    request.headers_mut().remove("authorization");
    store.send(request).await.assert_refused("#MissingAuthenticationTokenException");
}

#[tokio::test(start_paused = true)]
async fn a_signature_may_leave_out_the_port_but_not_the_host() {
    let store = Store::start().await;
    for (host, status) in [("store:8000", 200), ("other:8000", 400), ("store:other", 400)] {
        let mut request = Signer::default().request("ListTables", "{}");
        request.headers_mut().insert("host", host.parse().unwrap());
        assert_eq!(store.send(request).await.status, status, "{host}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_of_a_key_counts_at_once() {
    let store = Store::start().await;
    let put = in_shop(json!({"Item": key(1, 1)}));
    store.set_key("secret", Access::Read).await;
    store.ok("Scan", json!({})).await;
    store.call("PutItem", put.clone()).await.assert_refused("#AccessDeniedException");
    store.call("TransactWriteItems", json!({"TransactItems": [{"Put": put}]})).await.assert_refused("#AccessDenied");
    store.set_key("secret", Access::Write).await;
    store.call("DeleteTable", json!({})).await.assert_refused("#AccessDeniedException");
    store.ok("PutItem", put.clone()).await;
    store.set_key("second", Access::Write).await;
    let request = Signer { secret: "second", ..Signer::default() }.request("PutItem", put.to_string());
    assert_eq!(store.send(request.clone()).await.status, 200);
    store.set_key("third", Access::Write).await;
    store.send(request).await.assert_refused("#UnrecognizedClientException");
}

#[tokio::test(start_paused = true)]
async fn a_withdrawn_key_learns_nothing_from_the_cached_definition_of_a_table() {
    let store = Store::start().await;
    store.ok("Scan", json!({})).await;
    store.set_key("second", Access::Read).await;
    store.call("Scan", json!({"IndexName": "missing"})).await.assert_refused("#UnrecognizedClientException");
}

#[tokio::test(start_paused = true)]
async fn a_response_has_a_checksum_and_an_identifier_of_its_own() {
    let store = Store::start().await;
    let request = Signer::default().request("GetItem", in_shop(json!({"Key": key(1, 1)})).to_string());
    let first = store.gateway.answer(request.clone()).await;
    let second = store.gateway.answer(request).await;
    // This is zlib's CRC-32 of `{}`.
    assert_eq!(first.headers()["x-amz-crc32"], "2745614147");
    assert_ne!(first.headers()["x-amzn-requestid"], second.headers()["x-amzn-requestid"]);
}

#[tokio::test(start_paused = true)]
async fn stalling_senders_lose_their_memory_to_others() {
    let store = Store::start().await;
    let start = Instant::now();
    let mut senders = futures::future::join_all([0; 4].map(|_| store.send(stalling_request(13_100 << 10))));
    assert!(timeout(Duration::from_secs(2), &mut senders).await.is_err());
    store.ok("PutItem", json!({"Item": key(1, 1)})).await;
    let large_put = json!({"Item": item(1, 1, json!({"S": "x".repeat(400_000)}))});
    store.call("PutItem", large_put.clone()).await.assert_refused("#ThrottlingException");
    assert!(senders.await.iter().all(|answer| answer.status == 408));
    assert!(start.elapsed() < Duration::from_secs(10));
    store.ok("PutItem", large_put).await;
    assert_eq!(store.send(stalling_request(1)).await.status, 408);
    assert_eq!(store.send(stalling_request((16 << 20) + 1)).await.status, 413);
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_malformed_or_would_grow_too_much_is_refused() {
    let store = Store::start().await;
    let cases = [
        (String::new(), "#SerializationException"),
        ("{}}".into(), "#SerializationException"),
        ("[]".into(), "#SerializationException"),
        (r#"{"a":"#.repeat(100_000), "Nesting"),
        (format!("[{}", r#"{"M":{}},"#.repeat(200_000)), "MiB of memory"),
    ];
    for (body, cause) in cases {
        store.send(Signer::default().request("PutItem", body)).await.assert_refused(cause);
    }
}

#[tokio::test(start_paused = true)]
async fn no_wrong_member_causes_a_panic_or_a_server_error() {
    let store = Store::start().await;
    let test = json!({"ComparisonOperator": "EQ", "AttributeValueList": [{"S": "1"}]});
    let update = in_shop(json!({
        "Key": key(1, 1), "UpdateExpression": "SET #a = :a",
        "ExpressionAttributeNames": {"#a": "a"}, "ExpressionAttributeValues": {":a": {"L": [{"NS": ["1"]}]}},
    }));
    let page = json!({"Limit": 1, "ExclusiveStartKey": key(1, 1), "AttributesToGet": ["a"]});
    let requests = [
        ("UpdateItem", update.clone()),
        ("Query", merged(page.clone(), json!({"KeyConditions": {"p": test}, "QueryFilter": {"v": test}}))),
        ("Scan", merged(page, json!({"Segment": 0, "TotalSegments": 1}))),
        ("BatchGetItem", json!({"RequestItems": {"shop": {"Keys": [key(1, 1)]}}})),
        ("BatchWriteItem", json!({"RequestItems": {"shop": [{"PutRequest": {"Item": key(1, 1)}}]}})),
        ("TransactWriteItems", json!({"TransactItems": [{"Update": update}]})),
        ("CreateTable", table("new", json!({"LocalSecondaryIndexes": [index("index", "p", "s")]}))),
        ("UpdateTable", table("new", json!({"GlobalSecondaryIndexUpdates": [{"Create": index("other", "s", "p")}]}))),
    ];
    let wrong_values = json!([null, true, -1, 1e30, "", "ü", [], [null], {}, {"": {}}]);
    for (operation, parameters) in requests {
        store.ok(operation, parameters.clone()).await;
        for pointer in pointers(&parameters) {
            for value in wrong_values.as_array().unwrap() {
                let mut parameters = parameters.clone();
                *parameters.pointer_mut(&pointer).unwrap() = value.clone();
                let answer = store.call(operation, parameters).await;
                assert_matches!(answer.status, 200 | 400, "{operation} with {value} at {pointer}: {answer:?}");
            }
        }
    }
}
