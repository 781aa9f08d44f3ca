//! The parameters from before expressions, such as `Expected` and `AttributeUpdates`. They become the same trees.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_table_language::{
    Action, Comparator, Condition, EXPRESSION_BYTES_MAX, Junction, Operand, Path, Projection, Term, Test, Update, Value,
};

use crate::refusal::{Result, invalid, invalid_parameter};
use crate::wire::fields::{Fields, check_count};
use crate::wire::values::decode_value;

const OPERATORS: [&str; 13] = [
    "IN",
    "NULL",
    "BETWEEN",
    "LT",
    "NOT_CONTAINS",
    "EQ",
    "GT",
    "NOT_NULL",
    "NE",
    "LE",
    "BEGINS_WITH",
    "GE",
    "CONTAINS",
];
/// As many as fit into an expression. This bounds the time of a filter.
const OPERANDS_MAX: usize = EXPRESSION_BYTES_MAX / 2;

/// Reads `Expected`, `KeyConditions`, `QueryFilter` or `ScanFilter`.
pub fn condition(fields: Fields<'_>, parameter: &str) -> Result<Option<Condition>> {
    let entries = fields.object(parameter)?.unwrap_or_default();
    check_count(parameter, entries.len(), 0..=OPERANDS_MAX)?;
    let operator = fields.choice("ConditionalOperator", &["OR", "AND"])?.filter(|_| parameter != "KeyConditions");
    if operator.is_some() && entries.is_empty() {
        return Err(invalid_parameter(format!("ConditionalOperator cannot be used without {parameter}")));
    }
    let read_test = if parameter == "Expected" { expectation } else { comparison };
    let tests = entries.members().map(|(name, entry)| read_test(name, entry.fields()?)).collect::<Result<_>>()?;
    let condition = Condition::joining(tests, if operator == Some("OR") { Junction::Or } else { Junction::And });
    if condition.as_ref().is_some_and(|condition| condition.operands().count() > OPERANDS_MAX) {
        return Err(invalid_parameter(format!("{parameter} must have at most {OPERANDS_MAX} attributes and values")));
    }
    Ok(condition)
}

pub fn update(fields: Fields<'_>) -> Result<Update> {
    let mut actions = Vec::new();
    for (name, entry) in fields.object("AttributeUpdates")?.unwrap_or_default().members() {
        actions.push((Path::of_attribute(name)?, action(entry.fields()?)?));
    }
    Ok(Update::of_attribute_updates(actions)?)
}

pub fn projection(fields: Fields<'_>) -> Result<Option<Projection>> {
    if !fields.has("AttributesToGet") {
        return Ok(None);
    }
    let mut paths = BTreeSet::new();
    for name in fields.required_list("AttributesToGet", 1..=usize::MAX)? {
        let name = name.text()?;
        if !paths.insert(Path::of_attribute(name)?) {
            return Err(invalid_parameter(format!("Duplicate value in attribute name: {name}")));
        }
    }
    Ok(Some(Projection::new(paths.into_iter().collect())?))
}

fn action(entry: Fields<'_>) -> Result<Action> {
    let action = entry.choice("Action", &["ADD", "DELETE", "PUT"])?.unwrap_or("PUT");
    let value = entry.get("Value").map(decode_value).transpose()?;
    match (action, value) {
        ("DELETE", None) => Ok(Action::Remove),
        (_, None) => Err(invalid_parameter("Only DELETE action is allowed when no attribute value is specified")),
        ("PUT", Some(value)) => Ok(Action::Set(Term::Value(value.into()))),
        ("DELETE", Some(value)) if value.is_set() => Ok(Action::Delete(value.into())),
        ("ADD", Some(value)) if value.is_set() || matches!(value, Value::Number(_) | Value::List(_)) => {
            Ok(Action::Add(value.into()))
        }
        (_, Some(value)) => {
            Err(invalid_parameter(format!("{action} action is not supported for the type {}", value.type_name())))
        }
    }
}

fn expectation(name: &str, entry: Fields<'_>) -> Result<Test> {
    let refuse = |cause: &str| Err(invalid_parameter(format!("{cause} for Attribute: {name}")));
    let exists = entry.flag("Exists")?;
    if entry.has("Value") && entry.has("AttributeValueList") {
        return refuse("Value and AttributeValueList cannot be used together");
    }
    if entry.has("ComparisonOperator") {
        if exists.is_some() {
            return refuse("Exists and ComparisonOperator cannot be used together");
        }
        return comparison(name, entry);
    }
    if entry.has("AttributeValueList") {
        return refuse("AttributeValueList can only be used with a ComparisonOperator");
    }
    match (exists, entry.get("Value")) {
        (Some(false), None) => test(name, "NULL", Vec::new()),
        (Some(false), Some(_)) => refuse("Value cannot be used when Exists is false"),
        (_, Some(value)) => test(name, "EQ", vec![decode_value(value)?]),
        (Some(true), None) => refuse("Value must be provided when Exists is true"),
        (None, None) => refuse("Value must be provided when Exists is null"),
    }
}

fn comparison(name: &str, entry: Fields<'_>) -> Result<Test> {
    let operator = entry.required_choice("ComparisonOperator", &OPERATORS)?;
    let values = entry.list("AttributeValueList")?.unwrap_or_default().iter().chain(entry.get("Value"));
    test(name, operator, values.map(decode_value).collect::<Result<_>>()?)
}

fn test(name: &str, operator: &str, values: Vec<Value>) -> Result<Test> {
    check_values(operator, &values)?;
    let subject = Operand::Path(Path::of_attribute(name)?);
    let operands: Vec<Operand> = values.into_iter().map(|value| Operand::Value(Arc::new(value))).collect();
    Ok(match (operator, operands.as_slice()) {
        ("NULL", []) => Test::IsAbsent(subject),
        ("NOT_NULL", []) => Test::Exists(subject),
        ("EQ", [value]) => Test::Compare(subject, Comparator::Equal, value.clone()),
        ("NE", [value]) => Test::Compare(subject, Comparator::NotEqual, value.clone()),
        ("LT", [value]) => Test::Compare(subject, Comparator::Less, value.clone()),
        ("LE", [value]) => Test::Compare(subject, Comparator::LessOrEqual, value.clone()),
        ("GT", [value]) => Test::Compare(subject, Comparator::Greater, value.clone()),
        ("GE", [value]) => Test::Compare(subject, Comparator::GreaterOrEqual, value.clone()),
        ("BEGINS_WITH", [value]) => Test::BeginsWith(subject, value.clone()),
        ("CONTAINS", [value]) => Test::Contains(subject, value.clone()),
        ("NOT_CONTAINS", [value]) => Test::Lacks(subject, value.clone()),
        ("BETWEEN", [low, high]) => Test::Between(subject, low.clone(), high.clone()),
        ("IN", [_, ..]) => Test::In(subject, operands),
        _ => {
            return Err(invalid_parameter(format!(
                "Invalid number of argument(s) for the {operator} ComparisonOperator"
            )));
        }
    })
}

fn check_values(operator: &str, values: &[Value]) -> Result<()> {
    for value in values {
        let is_suitable = match operator {
            "EQ" | "NE" => true,
            "BEGINS_WITH" => value.as_bytes().is_some(),
            "CONTAINS" | "NOT_CONTAINS" | "IN" => value.is_ordered() || matches!(value, Value::Bool(_) | Value::Null),
            _ => value.is_ordered(),
        };
        let type_name = value.type_name();
        if !is_suitable {
            return Err(invalid_parameter(format!(
                "ComparisonOperator {operator} is not valid for {type_name} AttributeValue type"
            )));
        }
        if type_name != values[0].type_name() {
            return Err(invalid_parameter("AttributeValues inside AttributeValueList must be of same type"));
        }
    }
    if operator == "BETWEEN"
        && let [low, high] = values
        && low.compare(high) == Some(Ordering::Greater)
    {
        return Err(invalid(
            "The BETWEEN condition was provided a range where the lower bound is greater than the upper bound",
        ));
    }
    Ok(())
}
