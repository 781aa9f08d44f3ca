//! The operations on tables.

use std::time::Duration;

use serde_json::json;

use crate::store::{Store, in_shop, index, item, key, key_schema, merged, string_attributes, table};

#[tokio::test(start_paused = true)]
async fn settings_are_read_back_as_they_were_set() {
    let store = Store::start().await;
    let settings = json!({
        "BillingMode": "PROVISIONED", "ProvisionedThroughput": {"ReadCapacityUnits": 3, "WriteCapacityUnits": 4},
        "TableClass": "STANDARD_INFREQUENT_ACCESS", "DeletionProtectionEnabled": true,
    });
    let arn = store.ok("UpdateTable", settings).await["TableDescription"]["TableArn"].take();
    let tags = json!([{"Key": "a", "Value": ""}, {"Key": "b", "Value": "c"}]);
    store.ok("TagResource", json!({"ResourceArn": arn, "Tags": tags})).await;
    store.ok("UntagResource", json!({"ResourceArn": arn, "TagKeys": ["a"]})).await;
    store.ok("UpdateTimeToLive", json!({"TimeToLiveSpecification": {"AttributeName": "t", "Enabled": true}})).await;
    let description = store.ok("DescribeTable", json!({"TableName": arn})).await["Table"].take();
    assert_eq!(description["KeySchema"], key_schema("p", "s"));
    assert_eq!(description["ProvisionedThroughput"]["WriteCapacityUnits"], 4);
    assert_eq!(description["TableClassSummary"]["TableClass"], "STANDARD_INFREQUENT_ACCESS");
    assert_eq!(description["WarmThroughput"]["Status"], "ACTIVE");
    assert_eq!(store.ok("ListTagsOfResource", json!({"ResourceArn": arn})).await, json!({"Tags": [tags[1]]}));
    assert_eq!(store.ok("DescribeTimeToLive", json!({})).await["TimeToLiveDescription"]["AttributeName"], "t");
    store.call("DeleteTable", json!({})).await.assert_refused("protect");
    store.ok("UpdateTable", json!({"BillingMode": "PAY_PER_REQUEST", "DeletionProtectionEnabled": false})).await;
    let description = store.ok("DeleteTable", json!({})).await["TableDescription"].take();
    assert_eq!(description["ProvisionedThroughput"]["WriteCapacityUnits"], 0);
    store.call("DescribeTable", json!({})).await.assert_refused("Table: shop not found");
}

#[tokio::test(start_paused = true)]
async fn tables_are_listed_in_pages() {
    let store = Store::start().await;
    store.ok("CreateTable", table("abc", json!({}))).await;
    store.call("CreateTable", table("abc", json!({}))).await.assert_refused("#ResourceInUseException");
    assert_eq!(
        store.ok("ListTables", json!({"Limit": 1})).await,
        json!({"TableNames": ["abc"], "LastEvaluatedTableName": "abc"})
    );
    assert_eq!(
        store.ok("ListTables", json!({"Limit": 1, "ExclusiveStartTableName": "abc"})).await,
        json!({"TableNames": ["shop"]})
    );
}

#[tokio::test(start_paused = true)]
async fn a_gateway_follows_what_another_has_changed() {
    let store = Store::start().await;
    let other = Store::with_new_gateway(&store.parts);
    let indexed_item = item(1, 1, json!({"S": "a"}));
    store.ok("PutItem", json!({"Item": indexed_item})).await;
    let change =
        |update| json!({"GlobalSecondaryIndexUpdates": [update], "AttributeDefinitions": string_attributes(&["v"])});
    other.ok("UpdateTable", change(json!({"Create": index("by-v", "v", "s")}))).await;
    let mut polls = tokio::time::interval(Duration::from_secs(1));
    let start = polls.tick().await;
    while other.ok("DescribeTable", json!({})).await["Table"]["GlobalSecondaryIndexes"][0]["IndexStatus"] != "ACTIVE" {
        assert!(polls.tick().await - start < Duration::from_secs(60));
    }
    assert_eq!(store.ok("Scan", json!({"IndexName": "by-v"})).await["Items"], json!([indexed_item]));
    let put = json!({"Item": item(1, 1, json!({"N": "1"}))});
    store.call("PutItem", put.clone()).await.assert_refused("Type mismatch for Index Key");
    other.ok("UpdateTable", change(json!({"Delete": {"IndexName": "by-v"}}))).await;
    store.ok("PutItem", put.clone()).await;
    let requests = [
        ("BatchWriteItem", json!({"RequestItems": {"shop": [{"PutRequest": put}]}})),
        ("TransactWriteItems", json!({"TransactItems": [{"Put": in_shop(put.clone())}]})),
        ("PutItem", put),
    ];
    for (operation, parameters) in requests {
        other.ok("DeleteTable", json!({})).await;
        other.ok("CreateTable", table("shop", json!({}))).await;
        store.ok(operation, parameters).await;
        assert_eq!(other.ok("Scan", json!({})).await["Count"], 1);
    }
    other.ok("DeleteTable", json!({})).await;
    store.call("GetItem", json!({"Key": key(1, 1)})).await.assert_refused("#ResourceNotFoundException");
}

#[tokio::test(start_paused = true)]
async fn missing_features_are_refused_by_name() {
    let store = Store::start().await;
    for operation in ["ExecuteStatement", "CreateBackup", "ListStreams", "ImportTable", "PutResourcePolicy"] {
        let answer = store.call(operation, json!({})).await;
        answer.assert_refused("#UnknownOperationException");
        answer.assert_refused(&format!("does not support {operation}"));
    }
    let streams = |is_enabled| json!({"StreamSpecification": {"StreamEnabled": is_enabled}});
    let encryption = |is_enabled| json!({"SSESpecification": {"Enabled": is_enabled}});
    for (settings, feature) in
        [(streams(true), "streams"), (encryption(true), "KMS"), (json!({"ReplicaUpdates": [{}]}), "replicas")]
    {
        store.call("CreateTable", table("new", settings.clone())).await.assert_refused(feature);
        store.call("UpdateTable", settings).await.assert_refused(feature);
    }
    store.ok("CreateTable", table("new", merged(streams(false), encryption(false)))).await;
}
