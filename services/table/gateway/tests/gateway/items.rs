//! The operations on items.

use futures::future::join_all;
use holdfast_table_engine::Error;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::store::{Store, in_shop, index, item, key, length, list, merged, string_attributes, table};

fn number(integer: usize) -> Value {
    json!({"N": integer.to_string()})
}

/// The sort keys of all pages, joined.
async fn sort_keys(store: &Store, operation: &str, mut parameters: Value) -> String {
    let mut keys = String::new();
    parameters["Limit"] = json!(2);
    loop {
        let page = store.ok(operation, parameters.clone()).await;
        keys.extend(page["Items"].as_array().unwrap().iter().map(|item| item["s"]["S"].as_str().unwrap()));
        let Some(cursor) = page.get("LastEvaluatedKey") else { return keys };
        parameters["ExclusiveStartKey"] = cursor.clone();
    }
}

#[tokio::test(start_paused = true)]
async fn all_types_come_back_as_they_were_written() {
    let store = Store::start().await;
    let values = json!([
        {"S": "\"\u{0}ü"}, {"N": "-0.05"}, {"B": "AP8="}, {"BOOL": false}, {"NULL": true}, {"M": {"\n": {"L": []}}},
        {"SS": ["", "a"]}, {"NS": ["2", "10"]}, {"BS": ["AA=="]},
    ]);
    let item = item(1, 1, json!({"L": values}));
    assert_eq!(store.ok("PutItem", json!({"Item": item, "Unknown": [1], "Expected": null})).await, json!({}));
    assert_eq!(store.ok("GetItem", json!({"Key": key(1, 1)})).await, json!({"Item": item}));
    let deletion = store.ok("DeleteItem", json!({"Key": key(1, 1), "ReturnValues": "ALL_OLD"})).await;
    assert_eq!(deletion, json!({"Attributes": item}));
    assert_eq!(store.ok("GetItem", json!({"Key": key(1, 1)})).await, json!({}));
}

#[tokio::test(start_paused = true)]
async fn malformed_values_are_refused() {
    let store = Store::start().await;
    let cases = [
        (json!({}), "is empty"),
        (json!({"S": "", "N": "1"}), "more than one"),
        (json!({"N": 1}), "SerializationException"),
        (json!({"B": "AA"}), "Base64"),
        (json!({"NULL": false}), "value of true"),
        (json!({"SS": []}), "may not be empty"),
        (json!({"NS": ["1", "1.0"]}), "duplicates"),
    ];
    for (value, cause) in cases {
        store.call("PutItem", json!({"Item": item(1, 1, value)})).await.assert_refused(cause);
    }
}

#[tokio::test(start_paused = true)]
async fn both_forms_of_a_conditional_update_have_the_same_effect() {
    let store = Store::start().await;
    let newer_form = json!({
        "UpdateExpression": "ADD #v :1", "ConditionExpression": "#v = :1",
        "ExpressionAttributeNames": {"#v": "v"}, "ExpressionAttributeValues": {":1": number(1)},
    });
    let older_form = json!({
        "AttributeUpdates": {"v": {"Action": "ADD", "Value": number(1)}}, "Expected": {"v": {"Value": number(1)}},
    });
    let options =
        json!({"Key": key(1, 1), "ReturnValues": "UPDATED_NEW", "ReturnValuesOnConditionCheckFailure": "ALL_OLD"});
    for form in [&newer_form, &older_form] {
        store.ok("PutItem", json!({"Item": item(1, 1, number(1))})).await;
        let update = merged(options.clone(), form.clone());
        assert_eq!(store.ok("UpdateItem", update.clone()).await, json!({"Attributes": {"v": number(2)}}));
        let answer = store.call("UpdateItem", update).await;
        answer.assert_refused("#ConditionalCheckFailedException");
        assert_eq!(answer.body["Item"], item(1, 1, number(2)));
    }
    store.call("UpdateItem", merged(options, merged(newer_form, older_form))).await.assert_refused("both");
}

#[tokio::test(start_paused = true)]
async fn pages_follow_key_conditions_and_filters() {
    let store = Store::start().await;
    for sort in 0..6 {
        store.ok("PutItem", json!({"Item": item(3, sort, number(sort % 2))})).await;
    }
    let query = |text: &str| json!({"KeyConditionExpression": text, "ExpressionAttributeValues": {":3": {"S": "3"}}});
    let cases =
        [("s < :3", "012"), (":3 < s", "45"), ("s >= :3", "345"), ("s <= :3", "0123"), ("begins_with(s, :3)", "3")];
    for (condition, keys) in cases {
        assert_eq!(sort_keys(&store, "Query", query(&format!("{condition} AND p = :3"))).await, keys);
    }
    assert_eq!(sort_keys(&store, "Query", merged(query("p = :3"), json!({"ScanIndexForward": false}))).await, "543210");
    let older_keys = json!({"p": {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": "3"}]}});
    let mixed_query = json!({"KeyConditions": older_keys, "ProjectionExpression": "s"});
    assert_eq!(sort_keys(&store, "Query", mixed_query).await, "012345");
    let scan = json!({"ScanFilter": {"v": {"ComparisonOperator": "GT", "AttributeValueList": [number(0)]}}});
    assert_eq!(sort_keys(&store, "Scan", scan).await, "135");
    for (condition, cause) in [("s = :3", "missed key"), ("p > :3", "not supported"), ("p = :3 OR s = :3", "OR")] {
        store.call("Query", query(condition)).await.assert_refused(cause);
    }
}

#[tokio::test(start_paused = true)]
async fn a_local_index_returns_its_projection_and_reports_its_usage() {
    let store = Store::start().await;
    store.ok("DeleteTable", json!({})).await;
    let schema = json!({"LocalSecondaryIndexes": [index("by-v", "p", "v")], "AttributeDefinitions": string_attributes(&["p", "s", "v"])});
    store.ok("CreateTable", table("shop", schema)).await;
    let keys = item(1, 1, json!({"S": "a"}));
    let whole_item = merged(keys.clone(), json!({"w": {"S": "x".repeat(2048)}}));
    let put = json!({"Item": whole_item, "ReturnConsumedCapacity": "TOTAL", "ReturnItemCollectionMetrics": "SIZE"});
    let usage = store.ok("PutItem", put).await;
    assert_eq!(usage["ConsumedCapacity"], json!({"TableName": "shop", "CapacityUnits": 3.0}));
    assert_eq!(usage["ItemCollectionMetrics"]["ItemCollectionKey"], json!({"p": {"S": "1"}}));
    let page = store.ok("Scan", json!({"IndexName": "by-v", "Limit": 1, "ReturnConsumedCapacity": "INDEXES"})).await;
    assert_eq!(page["Items"], json!([keys]));
    assert_eq!(page["LastEvaluatedKey"], keys);
    assert_eq!(page["ConsumedCapacity"]["LocalSecondaryIndexes"]["by-v"]["CapacityUnits"], 0.5);
    assert_eq!(
        store.ok("Scan", json!({"IndexName": "by-v", "Select": "ALL_ATTRIBUTES"})).await["Items"][0],
        whole_item
    );
    store
        .call("Scan", json!({"IndexName": "by-v", "ExclusiveStartKey": key(1, 1)}))
        .await
        .assert_refused("starting key");
}

#[tokio::test(start_paused = true)]
async fn a_batch_returns_throttled_entries_as_unprocessed() {
    let store = Store::start().await;
    store.parts.errors.lock().insert(1, Error::Throttled("busy".into()));
    let puts = list(25, |number| json!({"PutRequest": {"Item": key(number, 1)}}));
    let rest = store.ok("BatchWriteItem", json!({"RequestItems": {"shop": puts}})).await["UnprocessedItems"].take();
    let written_count = 25 - length(&rest["shop"]);
    let reads = json!({"RequestItems": {"shop": {"Keys": list(25, |number| key(number, 1))}}});
    let batch = store.ok("BatchGetItem", reads).await;
    assert_eq!(length(&batch["Responses"]["shop"]), written_count);
    assert_eq!(length(&batch["UnprocessedKeys"]["shop"]["Keys"]), 25 - written_count);
    store.call("BatchWriteItem", json!({"RequestItems": rest})).await.assert_refused("#ThrottlingException");
    store.parts.errors.lock().insert(1, Error::Full("full".into()));
    store.call("BatchWriteItem", json!({"RequestItems": rest})).await.assert_refused("#TableStoreFullException");
    store.parts.errors.lock().insert(1, Error::Unavailable("silent".into()));
    assert_eq!(store.call("BatchWriteItem", json!({"RequestItems": rest})).await.status, 500);
    store.parts.errors.lock().clear();
    assert_eq!(store.ok("BatchWriteItem", json!({"RequestItems": rest})).await, json!({"UnprocessedItems": {}}));
    assert_eq!(store.ok("Scan", json!({})).await["Count"], 25);
}

#[tokio::test(start_paused = true)]
async fn a_batch_with_a_bad_entry_writes_nothing() {
    let store = Store::start().await;
    for (bad_key, cause) in [(key(1, 1), "duplicates"), (key(1, ""), "empty string"), (json!({}), "schema")] {
        let entries = json!([{"PutRequest": {"Item": key(1, 1)}}, {"DeleteRequest": {"Key": bad_key}}]);
        store.call("BatchWriteItem", json!({"RequestItems": {"shop": entries}})).await.assert_refused(cause);
    }
    assert_eq!(store.ok("Scan", json!({})).await["Count"], 0);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_counts_once_or_gives_a_reason_for_each_action() {
    let store = Store::start().await;
    let add = in_shop(
        json!({"Key": key(1, 1), "UpdateExpression": "ADD v :1", "ExpressionAttributeValues": {":1": number(1)}}),
    );
    let create = in_shop(json!({
        "Item": key(2, 1), "ConditionExpression": "attribute_not_exists(p)",
        "ReturnValuesOnConditionCheckFailure": "ALL_OLD",
    }));
    let transact = |token, actions| {
        store.call("TransactWriteItems", json!({"ClientRequestToken": token, "TransactItems": actions}))
    };
    let actions = json!([{"Update": add}, {"Put": create}]);
    for _ in 0..2 {
        assert_eq!(transact("first", actions.clone()).await.status, 200);
    }
    transact("first", json!([{"Update": add}])).await.assert_refused("#IdempotentParameterMismatchException");
    transact("second", json!([{"Update": add}, {"Update": add}])).await.assert_refused("multiple operations");
    let answer = transact("third", actions).await;
    answer.assert_refused("#TransactionCanceledException");
    answer.assert_refused("[None, ConditionalCheckFailed]");
    let reason =
        json!({"Code": "ConditionalCheckFailed", "Message": "The conditional request failed", "Item": key(2, 1)});
    assert_eq!(answer.body["CancellationReasons"], json!([{"Code": "None"}, reason]));
    let gets = list(2, |number| json!({"Get": in_shop(json!({"Key": key(number, 1), "ProjectionExpression": "v"}))}));
    let answer = store.ok("TransactGetItems", json!({"TransactItems": gets, "ReturnConsumedCapacity": "TOTAL"})).await;
    assert_eq!(answer["Responses"], json!([{}, {"Item": {"v": number(1)}}]));
    assert_eq!(answer["ConsumedCapacity"][0]["ReadCapacityUnits"], 4.0);
}

#[tokio::test(start_paused = true)]
async fn scans_that_wait_for_a_silent_part_do_not_keep_out_those_of_the_others() {
    let store = Store::start().await;
    *store.parts.silent_part.lock() = Some(2);
    let segment = |number: u32| json!({"Segment": number, "TotalSegments": 3});
    let began = Instant::now();
    let healthy_scan = async {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        store.ok("Scan", segment(0)).await;
        assert_eq!(began.elapsed().as_secs(), 0);
    };
    let (answers, ()) = futures::join!(join_all((0..100).map(|_| store.call("Scan", segment(2)))), healthy_scan);
    for answer in answers {
        assert_eq!(answer.status, 500, "{}", answer.body);
    }
}
