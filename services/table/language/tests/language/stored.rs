//! The bytes that parts store. The golden ones must never change.

use holdfast_table_language::{
    Condition, Definition, IndexDefinition, Item, Junction, KeyAttribute, KeySchema, KeyType, Operand, Path, Projected,
    Test, Update, Value, item_bytes,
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
        let bytes = postcard::to_vec(&item).unwrap();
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
    assert_bytes(postcard::to_vec(&item).unwrap(), golden_bytes);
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
    assert_bytes(postcard::to_vec(&definition).unwrap(), golden_bytes);
}

#[test]
fn conditions_have_their_golden_bytes() {
    let cases = [
        ("a.b[7] = :v", "01 0000 0001610200016201 07 00 01000153"),
        ("NOT a <> b OR size(a) < b", "04 0000 00016100 01 00016200 01 0000 02016100 02 00016200 0201"),
        ("a <= b AND a > b", "03 0000 00016100 03 00016200 0000 00016100 04 00016200 0200"),
        ("a >= b", "01 0000 00016100 05 00016200"),
        ("a BETWEEN b AND :v", "01 0001 00016100 00016200 01000153"),
        ("a IN (b)", "01 0002 00016100 01 00016200"),
        ("attribute_exists(a)", "01 0003 00016100"),
        ("attribute_not_exists(a)", "01 0004 00016100"),
        ("attribute_type(a, :v)", "01 0005 00016100 0153"),
        ("begins_with(a, b)", "01 0006 00016100 00016200"),
        ("contains(a, b)", "01 0007 00016100 00016200"),
    ];
    for (text, golden_bytes) in cases {
        let condition = Condition::parse_with_values(text, &item([(":v", string("S"))])).unwrap();
        assert_bytes(postcard::to_vec(&condition).unwrap(), golden_bytes);
    }
    let path = |name| Operand::Path(Path::of_attribute(name).unwrap());
    let condition = Condition::joining(vec![Test::Lacks(path("a"), path("b"))], Junction::And).unwrap();
    assert_bytes(postcard::to_vec(&condition).unwrap(), "01 0008 00016100 00016200");
}

#[test]
fn updates_have_their_golden_bytes() {
    let cases = [
        ("SET a = if_not_exists(b, :v)", "01 016100 00 02 016200 01 07010153 00"),
        ("SET a = list_append(a, b)", "01 016100 00 03 00016100 00016200 00"),
        ("SET a = a + b, b = a - b", "02 016100 00 04 00016100 00016200 016200 00 05 00016100 00016200 00"),
        ("DELETE c :v ADD b :v REMOVE a", "03 016100 01 016200 02 07010153 016300 03 07010153 00"),
    ];
    for (text, golden_bytes) in cases {
        let update = Update::parse_with_values(text, &item([(":v", Value::StringSet(["S".into()].into()))])).unwrap();
        assert_bytes(postcard::to_vec(&update).unwrap(), golden_bytes);
    }
}
