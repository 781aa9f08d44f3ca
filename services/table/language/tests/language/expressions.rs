//! The parser and the evaluation.

use holdfast_table_language::{Condition, Invalid, Item, Projection, Substitutions, Update, Value};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::{item, number, stored, string};

/// Valid expressions with a space between all tokens.
const SAMPLES: [&str; 6] = [
    "NOT ( a . b < :v OR size ( b [ 0 ] ) BETWEEN a AND b ) AND a IN ( :v , b )",
    "contains ( a , :v ) OR attribute_exists ( b ) OR begins_with ( a , b )",
    "SET a [ 1 ] = if_not_exists ( b , :v ) REMOVE a [ 0 ]",
    "SET a = list_append ( a , b ) , b = a - :v",
    "ADD a :v DELETE b :v",
    "a . b , a . a [ 1 ] , b [ 0 ]",
];

fn list(numbers: &[i64]) -> Value {
    Value::List(numbers.iter().map(|integer| Value::Number((*integer).into())).collect())
}

fn set(members: &[&str]) -> Value {
    Value::StringSet(members.iter().map(|member| member.to_string()).collect())
}

fn constants() -> Item {
    item([(":1", number("1")), (":3", number("3")), (":s", string("S")), (":l", list(&[9])), (":set", set(&["S"]))])
}

fn example() -> Item {
    let map = Value::Map(item([("a", number("1")), ("b", list(&[4, 5]))]));
    item([("n", number("2")), ("s", string("Sun")), ("l", list(&[0, 1, 2])), ("m", map), ("ss", set(&["S"]))])
}

fn holds(text: &str) -> Result<bool, Invalid> {
    Condition::parse_with_values(text, &constants())?.holds(&example())
}

fn update(text: &str) -> Result<Item, Invalid> {
    Update::parse_with_values(text, &constants())?
        .apply(&item([("p", number("1"))]), Some(&example()))
        .map(Option::unwrap)
}

fn run_as_each_kind(text: &str, value: Value, subject: Item) {
    let values = item([(":v", value)]);
    if let Ok(condition) = Condition::parse_with_values(text, &values) {
        condition.holds(&subject).unwrap();
    }
    if let Ok(update) = Update::parse_with_values(text, &values) {
        let _ = update.apply(&Item::new(), Some(&subject));
    }
    if let Ok(projection) = Projection::parse(text, &mut Substitutions::default()) {
        projection.apply(subject);
    }
}

/// A text with as few parentheses as possible, and what it must evaluate to.
#[derive(Clone, Debug)]
struct Formula {
    text: String,
    precedence: u8,
    is_true: bool,
}

fn formulas() -> impl Strategy<Value = Formula> {
    let leaf = |is_true| Formula { text: if is_true { "n > :1" } else { "n = :1" }.into(), precedence: 3, is_true };
    any::<bool>().prop_map(leaf).prop_recursive(5, 32, 2, |inner| {
        (inner.clone(), 0..3_u8, inner).prop_map(|(left, precedence, right)| {
            let enclose = |part: &Formula| {
                if part.precedence < precedence { format!("({})", part.text) } else { part.text.clone() }
            };
            let (text, is_true) = match precedence {
                0 => (format!("{} or {}", enclose(&left), enclose(&right)), left.is_true || right.is_true),
                1 => (format!("{} AND {}", enclose(&left), enclose(&right)), left.is_true && right.is_true),
                _ => (format!("NOT {}", enclose(&left)), !left.is_true),
            };
            Formula { text, precedence, is_true }
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn not_binds_before_and_before_or(formula in formulas()) {
        prop_assert_eq!(holds(&formula.text), Ok(formula.is_true));
    }

    #[test]
    fn arbitrary_text_causes_no_panic(text in r"(SET )?(.|[a1#:<>=()\[\]., ]){0,12}") {
        run_as_each_kind(&text, Value::Null, example());
    }

    #[test]
    fn nearly_valid_text_causes_no_panic(
        sample in select(&SAMPLES[..]),
        edits in vec(any::<(Index, Option<Index>)>(), 0..3),
        value in stored::values(),
        subject in btree_map("[ab]", stored::values(), 0..3),
    ) {
        let vocabulary: Vec<&str> = SAMPLES.iter().flat_map(|sample| sample.split(' ')).collect();
        let mut tokens: Vec<&str> = sample.split(' ').collect();
        for (place, replacement) in edits {
            *place.get_mut(&mut tokens) = replacement.map_or("", |index| *index.get(&vocabulary));
        }
        run_as_each_kind(&tokens.join(" "), value, subject);
    }
}

#[test]
fn a_test_of_a_missing_or_unsuitable_attribute_is_false() {
    let true_tests = "m.a = :1; x <> :1; m.a <= :1; (n) < (:3); n BETWEEN :1 AND :3; l[1] IN (:3, :1); size(s) >= :3; \
        attribute_not_exists(l[3]); attribute_type(s, :s); begins_with(s, :s); contains(ss, :s); contains(l, n)";
    let false_tests = "x = y; s > :1; m.a < :1; l[0] BETWEEN :1 AND :3; x IN (y); size(n) = :1; attribute_exists(l.a); \
        attribute_type(ss, :s); begins_with(ss, :s); contains(:s, s)";
    true_tests.split(';').for_each(|text| assert_eq!(holds(text), Ok(true), "{text}"));
    false_tests.split(';').for_each(|text| assert_eq!(holds(text), Ok(false), "{text}"));
}

#[test]
fn an_update_refers_to_the_former_item() {
    let cases = [
        ("SET n = s, s = n", "s", Some(number("2"))),
        ("SET x = (if_not_exists(x, :1) - n)", "x", Some(number("-1"))),
        ("SET l = list_append(:l, l)", "l", Some(list(&[9, 0, 1, 2]))),
        ("REMOVE l[0], l[1] SET l[2] = :3", "l", Some(list(&[3]))),
        ("SET l[9] = :1, l[7] = :3 REMOVE l[3]", "l", Some(list(&[0, 1, 2, 3, 1]))),
        ("ADD n :3", "n", Some(number("5"))),
        ("ADD x :set", "x", Some(set(&["S"]))),
        ("DELETE ss :set", "ss", None),
    ];
    for (text, name, value) in cases {
        assert_eq!(update(text).unwrap().remove(name), value, "{text}");
    }
}

#[test]
fn a_projection_keeps_the_shape_and_drops_what_is_missing() {
    let projection = Projection::parse("l[2], l[0], m.b[7], m.a, s.x, x", &mut Substitutions::default()).unwrap();
    assert_eq!(
        projection.apply(example()),
        item([("l", list(&[0, 2])), ("m", Value::Map(item([("a", number("1"))])))])
    );
}

#[test]
fn a_refusal_names_its_cause() {
    let refusals = [
        (holds("n != :1").err(), r#"Invalid ConditionExpression: Syntax error; token: "!", near: "n !=""#),
        (holds("(n = :1").err(), "<EOF>"),
        (holds("Status = :1").err(), "reserved keyword: Status"),
        (holds("((n = :1))").err(), "redundant parentheses"),
        (holds("n < :l").err(), "operand type: L"),
        (holds("n BETWEEN :3 AND :1").err(), "upper bound"),
        (holds("#x = :1").err(), "attribute name: #x"),
        (update("SET m.a = :1 REMOVE m").err(), "overlap"),
        (update("REMOVE m.a, n, m[0]").err(), "conflict"),
        (update("REMOVE a REMOVE b").err(), "only be used once"),
        (update("SET p = :1").err(), "part of the key"),
        (update("SET x.y = :1").err(), "invalid for update"),
        (update("SET n = x").err(), "does not exist"),
        (update("ADD s :1").err(), "incorrect data type"),
    ];
    for (error, cause) in refusals {
        assert!(error.as_ref().is_some_and(|error| error.0.contains(cause)), "{error:?} lacks {cause}");
    }
}

#[test]
fn a_short_expression_cannot_multiply_a_large_value() {
    let value = string(&"x".repeat(300_000));
    let copies = |source: &str| {
        format!("SET {}", (0..300).map(|index| format!("a{index}={source}")).collect::<Vec<_>>().join(","))
    };
    let values = item([(":v", value.clone())]);
    assert!(Update::parse_with_values(&copies(":v"), &values).unwrap_err().0.contains("less often"));
    let update = Update::parse_with_values(&copies("v"), &values).unwrap();
    assert!(update.apply(&Item::new(), Some(&item([("v", value)]))).unwrap_err().0.contains("Item size"));
}

#[test]
fn the_deepest_trees_need_a_quarter_of_the_stack_of_a_thread() {
    let run = || {
        let value = (1..32).fold(Value::Null, |value, _| Value::Map(item([("a", value)])));
        let values = item([(":v", value.clone())]);
        let nest = |opening: &str, core: &str, depth| format!("{}{core}{}", opening.repeat(depth), ")".repeat(depth));
        let update = Update::parse_with_values(&format!("SET a = {}", nest("if_not_exists(b,", ":v", 31)), &values);
        let condition = Condition::parse_with_values(&nest("NOT(", "a <> :v", 299), &values);
        let bytes = postcard::to_vec(&(update.unwrap(), condition.unwrap())).unwrap();
        let (update, condition): (Update, Condition) = postcard::from_bytes(&bytes).unwrap();
        let deep_item = update.apply(&Item::new(), None).unwrap().unwrap();
        assert_eq!(condition.holds(&deep_item), Ok(true));
        let deepening = Update::parse_with_values("SET a.a = a", &values).unwrap();
        assert_eq!(deepening.apply(&Item::new(), Some(&deep_item)), Err(Invalid::too_deep()));
        for opening in ["(", "size(", "NOT "] {
            assert!(holds(&opening.repeat(4096 / opening.len())).is_err());
            assert!(holds(&format!("a = {}", opening.repeat(800))).is_err());
        }
    };
    std::thread::Builder::new().stack_size(512 << 10).spawn(run).unwrap().join().unwrap();
}
