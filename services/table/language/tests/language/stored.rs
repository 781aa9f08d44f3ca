//! The bytes that parts store. The golden ones must never change.

use holdfast_table_language::{
    Definition, IndexDefinition, Item, KeyAttribute, KeySchema, KeyType, Projected, Value, item_bytes,
};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;

use crate::{item, number, numbers, string};

pub fn values() -> impl Strategy<Value = Value> {
    let leaves = prop_oneof![
        ".{0,3}".prop_map(Value::String),
        numbers::texts().prop_map(|text| number(&text)),
        binaries().prop_map(Value::Binary),
        any::<bool>().prop_map(Value::Bool),
        Just(Value::Null),
        btree_set(".{2,3}", 1..3).prop_map(Value::StringSet),
        btree_set(any::<i64>().prop_map_into(), 1..3).prop_map(Value::NumberSet),
    ];
    leaves.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![vec(inner.clone(), 0..3).prop_map(Value::List), btree_map("[ab]", inner, 0..3).prop_map(Value::Map)]
    })
}

fn binaries() -> impl Strategy<Value = Vec<u8>> {
    vec(prop::sample::select(&[0, 1, 255][..]), 0..4)
}

fn assert_bytes(bytes: Vec<u8>, golden_bytes: &str) {
    assert_eq!(hex::encode(bytes), golden_bytes.replace(' ', ""));
}

proptest! {
    #[test]
    fn binary_keys_keep_order_and_prefixes(left in binaries(), right in binaries()) {
        let left_key = Value::Binary(left.clone()).key_bytes();
        let right_value = Value::Binary(right.clone());
        prop_assert_eq!(left_key.cmp(&right_value.key_bytes()), left.cmp(&right));
        prop_assert_eq!(left_key.starts_with(&right_value.key_bytes()), left == right);
        prop_assert_eq!(left_key.starts_with(&right_value.key_prefix()), left.starts_with(&right));
    }

    #[test]
    fn an_item_is_stored_in_twice_its_size(item in btree_map("[a-z]{3}", values(), 0..4)) {
        let bytes = postcard::to_allocvec(&item).unwrap();
        prop_assert!(bytes.len() <= 2 * item_bytes(&item) + 3);
        prop_assert_eq!(postcard::from_bytes::<Item>(&bytes).unwrap(), item);
    }
}

#[test]
fn keys_have_their_golden_bytes() {
    assert_bytes(string("a\0b").key_bytes(), "61 00ff 62 0000");
    assert_bytes(number("-0.0").key_bytes(), "02");
    assert_bytes(number("12.30").key_bytes(), "03 83 0d1f 00");
    assert_bytes(number("-123e-1").key_bytes(), "01 7c f2e0 ff");
}

#[test]
fn an_item_has_its_golden_bytes_and_size() {
    let values = vec![
        string("x"),
        number("-1.50"),
        Value::Binary(vec![255]),
        Value::Bool(true),
        Value::Map(item([("m", Value::Null)])),
        Value::StringSet(["z".into(), "y".into()].into()),
        Value::NumberSet([10.into(), 0.into()].into()),
        Value::BinarySet([vec![7]].into()),
    ];
    let item = item([("a", Value::List(values))]);
    let golden_bytes = "01 0161 0508 000178 011d82 0201ff 0301 0601016d04 07020179017a 080200000283 09010107";
    assert_bytes(postcard::to_allocvec(&item).unwrap(), golden_bytes);
    assert_eq!(item_bytes(&item), 30);
}

#[test]
fn a_definition_has_its_golden_bytes() {
    let key = |name: &str, kind| KeyAttribute { name: name.into(), kind };
    let index_keys = KeySchema { partition: key("b", KeyType::Binary), sort: None };
    let projected = Projected::Include(vec!["x".into()]);
    let definition = Definition {
        name: "t".into(),
        keys: KeySchema { partition: key("p", KeyType::String), sort: Some(key("s", KeyType::Number)) },
        indexes: vec![IndexDefinition { name: "i".into(), is_global: true, keys: index_keys, projected }],
        expiry_attribute: Some("e".into()),
        is_protected: false,
        notes: "n".into(),
    };
    let golden_bytes = "0174 017000 01017301 01 0169 01 01620200 02010178 010165 00 016e";
    assert_bytes(postcard::to_allocvec(&definition).unwrap(), golden_bytes);
}
