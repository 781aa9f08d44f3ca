//! The conditions that a query may have on its keys.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use serde::{Deserialize, Serialize};

use crate::condition::Node;
use crate::{Comparator, Condition, Invalid, Junction, KeyAttribute, KeySchema, Operand, Test, Value};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyCondition {
    pub partition: Value,
    pub sort: Option<SortCondition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortCondition {
    Range(Bound<Value>, Bound<Value>),
    BeginsWith(Value),
}

/// What one test demands of one attribute.
struct Restriction<'a> {
    attribute: &'a str,
    condition: SortCondition,
    is_equality: bool,
}

impl KeyCondition {
    /// Fails unless `condition` names one partition key, and at most one interval of sort keys.
    pub fn new(condition: &Condition, keys: &KeySchema) -> Result<Self, Invalid> {
        let mut restrictions: Vec<Restriction<'_>> = Vec::new();
        if condition.nodes.contains(&Node::Join(Junction::Or)) {
            return Err(invalid_operator("OR"));
        }
        for node in &condition.nodes {
            let restriction = match node {
                Node::Test(test) => Restriction::new(test)?,
                Node::Not => return Err(invalid_operator("NOT")),
                Node::Join(_) => continue,
            };
            if restrictions.iter().any(|other| other.attribute == restriction.attribute) {
                return Err(Invalid::new("KeyConditionExpressions must only contain one condition per key"));
            }
            if restrictions.len() == 2 {
                return Err(Invalid::new("Conditions can be of length 1 or 2 only"));
            }
            restrictions.push(restriction);
        }
        let unsupported = || Invalid::new("Query key condition not supported");
        let Restriction { condition: SortCondition::Range(Included(partition), _), is_equality: true, .. } =
            take_restriction(&mut restrictions, keys, &keys.partition)?
        else {
            return Err(unsupported());
        };
        if restrictions.is_empty() {
            return Ok(Self { partition, sort: None });
        }
        let sort_key = keys.sort.as_ref().ok_or_else(unsupported)?;
        Ok(Self { partition, sort: Some(take_restriction(&mut restrictions, keys, sort_key)?.condition) })
    }
}

impl SortCondition {
    fn values(&self) -> Vec<&Value> {
        match self {
            Self::Range(Included(low) | Excluded(low), Included(high) | Excluded(high)) => vec![low, high],
            Self::Range(Included(value) | Excluded(value), Unbounded)
            | Self::Range(Unbounded, Included(value) | Excluded(value))
            | Self::BeginsWith(value) => vec![value],
            Self::Range(Unbounded, Unbounded) => Vec::new(),
        }
    }
}

impl<'a> Restriction<'a> {
    fn new(test: &'a Test) -> Result<Self, Invalid> {
        let (subject, condition) = match test {
            Test::Compare(value @ Operand::Value(_), comparator, subject) => {
                (subject, range(comparator.mirrored(), constant(value)?)?)
            }
            Test::Compare(subject, comparator, value) => (subject, range(*comparator, constant(value)?)?),
            Test::Between(subject, low, high) => {
                (subject, SortCondition::Range(Included(constant(low)?), Included(constant(high)?)))
            }
            Test::BeginsWith(subject, prefix) => (subject, SortCondition::BeginsWith(constant(prefix)?)),
            Test::In(..) => return Err(invalid_operator("IN")),
            Test::Exists(_) => return Err(invalid_operator("attribute_exists")),
            Test::IsAbsent(_) => return Err(invalid_operator("attribute_not_exists")),
            Test::HasType(..) => return Err(invalid_operator("attribute_type")),
            Test::Contains(..) | Test::Lacks(..) => return Err(invalid_operator("contains")),
        };
        let is_equality = matches!(test, Test::Compare(_, Comparator::Equal, _));
        match subject {
            Operand::Path(path) if path.steps.is_empty() => {
                Ok(Self { attribute: &path.attribute, condition, is_equality })
            }
            Operand::Path(_) => {
                Err(Invalid::new("KeyConditionExpressions cannot have conditions on nested attributes"))
            }
            Operand::Size(_) => Err(Invalid::new("KeyConditionExpressions cannot contain nested operations")),
            Operand::Value(_) => {
                Err(Invalid::new("Invalid condition in KeyConditionExpression: No key attribute specified"))
            }
        }
    }
}

fn take_restriction<'a>(
    restrictions: &mut Vec<Restriction<'a>>,
    keys: &KeySchema,
    key: &KeyAttribute,
) -> Result<Restriction<'a>, Invalid> {
    let Some(position) = restrictions.iter().position(|restriction| restriction.attribute == key.name) else {
        return Err(Invalid(format!("Query condition missed key schema element: {}", key.name)));
    };
    let restriction = restrictions.remove(position);
    for value in restriction.condition.values() {
        if !key.kind.matches(value) {
            return Err(Invalid::parameter("Condition parameter type does not match schema type"));
        }
        keys.check_length(key, value)?;
    }
    Ok(restriction)
}

fn range(comparator: Comparator, value: Value) -> Result<SortCondition, Invalid> {
    Ok(match comparator {
        Comparator::Equal => SortCondition::Range(Included(value.clone()), Included(value)),
        Comparator::Less => SortCondition::Range(Unbounded, Excluded(value)),
        Comparator::LessOrEqual => SortCondition::Range(Unbounded, Included(value)),
        Comparator::Greater => SortCondition::Range(Excluded(value), Unbounded),
        Comparator::GreaterOrEqual => SortCondition::Range(Included(value), Unbounded),
        Comparator::NotEqual => return Err(invalid_operator("<>")),
    })
}

fn constant(operand: &Operand) -> Result<Value, Invalid> {
    match operand {
        Operand::Value(value) => Ok(Value::clone(value)),
        _ => Err(Invalid::new(
            "Invalid condition in KeyConditionExpression: Multiple attribute names used in one condition",
        )),
    }
}

fn invalid_operator(name: &str) -> Invalid {
    Invalid(format!("Invalid operator used in KeyConditionExpression: {name}"))
}
