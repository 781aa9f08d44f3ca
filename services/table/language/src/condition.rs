//! Conditions and filters, and their evaluation.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Invalid, Item, Path, Value};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// They are in postfix order, so that nothing recurses however deeply the text is nested.
    pub(crate) nodes: Vec<Node>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Node {
    Test(Test),
    Not,
    Join(Junction),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Junction {
    And,
    Or,
}

/// A comparison or function. The first operand is its subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Test {
    Compare(Operand, Comparator, Operand),
    Between(Operand, Operand, Operand),
    In(Operand, Vec<Operand>),
    Exists(Operand),
    IsAbsent(Operand),
    HasType(Operand, String),
    BeginsWith(Operand, Operand),
    Contains(Operand, Operand),
    /// The older `NOT_CONTAINS`, for which the subject must exist.
    Lacks(Operand, Operand),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand {
    Path(Path),
    Value(Arc<Value>),
    Size(Path),
}

impl Condition {
    /// Joins the tests of the older parameters. Returns `None` if there is none.
    pub fn joining(tests: Vec<Test>, junction: Junction) -> Option<Self> {
        let junctions = std::iter::repeat_n(Node::Join(junction), tests.len().checked_sub(1)?);
        Some(Self { nodes: tests.into_iter().map(Node::Test).chain(junctions).collect() })
    }

    /// Evaluates the condition. An absent item is an empty one. Only a condition that was decoded from bad bytes fails.
    pub fn holds(&self, item: &Item) -> Result<bool, Invalid> {
        let pop = |results: &mut Vec<bool>| results.pop().ok_or_else(|| Invalid::new("The condition lacks an operand"));
        let mut results = Vec::new();
        for node in &self.nodes {
            let result = match node {
                Node::Test(test) => test.evaluate(item).unwrap_or(false),
                Node::Not => !pop(&mut results)?,
                Node::Join(Junction::And) => pop(&mut results)? & pop(&mut results)?,
                Node::Join(Junction::Or) => pop(&mut results)? | pop(&mut results)?,
            };
            results.push(result);
        }
        pop(&mut results)
    }

    /// The attributes that the condition reads, once for each use.
    pub fn attributes(&self) -> impl Iterator<Item = &str> {
        self.operands().filter_map(|operand| match operand {
            Operand::Path(path) | Operand::Size(path) => Some(path.attribute.as_str()),
            Operand::Value(_) => None,
        })
    }

    /// All operands. An evaluation reads the item at most once for each.
    pub fn operands(&self) -> impl Iterator<Item = &Operand> {
        self.nodes.iter().flat_map(|node| match node {
            Node::Test(test) => test.operands(),
            Node::Not | Node::Join(_) => Vec::new(),
        })
    }
}

impl Test {
    fn operands(&self) -> Vec<&Operand> {
        match self {
            Self::Exists(subject) | Self::IsAbsent(subject) | Self::HasType(subject, _) => vec![subject],
            Self::Compare(subject, _, other)
            | Self::BeginsWith(subject, other)
            | Self::Contains(subject, other)
            | Self::Lacks(subject, other) => vec![subject, other],
            Self::Between(subject, low, high) => vec![subject, low, high],
            Self::In(subject, choices) => std::iter::once(subject).chain(choices).collect(),
        }
    }

    /// Returns `None`, which counts as false, if an operand is missing or has an unsuitable type.
    fn evaluate(&self, item: &Item) -> Option<bool> {
        Some(match self {
            Self::Compare(left, comparator, right) => match (left.get(item), right.get(item)) {
                (Some(left), Some(right)) => comparator.holds(&left, &right),
                _ => *comparator == Comparator::NotEqual,
            },
            Self::Between(subject, low, high) => {
                let value = subject.get(item)?;
                low.get(item)?.compare(&value)?.is_le() && high.get(item)?.compare(&value)?.is_ge()
            }
            Self::In(subject, choices) => {
                let value = subject.get(item)?;
                choices.iter().any(|choice| choice.get(item).as_ref() == Some(&value))
            }
            Self::Exists(subject) => subject.get(item).is_some(),
            Self::IsAbsent(subject) => subject.get(item).is_none(),
            Self::HasType(subject, name) => subject.get(item)?.type_name() == name,
            Self::BeginsWith(subject, prefix) => {
                let value = subject.get(item)?;
                let prefix = prefix.get(item)?;
                value.type_name() == prefix.type_name() && value.as_bytes()?.starts_with(prefix.as_bytes()?)
            }
            Self::Contains(subject, part) => contains(&*subject.get(item)?, &*part.get(item)?),
            Self::Lacks(subject, part) => !contains(&*subject.get(item)?, &*part.get(item)?),
        })
    }
}

impl Comparator {
    /// The comparator that means the same after its operands are swapped.
    pub(crate) fn mirrored(self) -> Self {
        match self {
            Self::Equal | Self::NotEqual => self,
            Self::Less => Self::Greater,
            Self::LessOrEqual => Self::GreaterOrEqual,
            Self::Greater => Self::Less,
            Self::GreaterOrEqual => Self::LessOrEqual,
        }
    }

    fn holds(self, left: &Value, right: &Value) -> bool {
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::Less => left.compare(right).is_some_and(Ordering::is_lt),
            Self::LessOrEqual => left.compare(right).is_some_and(Ordering::is_le),
            Self::Greater => left.compare(right).is_some_and(Ordering::is_gt),
            Self::GreaterOrEqual => left.compare(right).is_some_and(Ordering::is_ge),
        }
    }
}

impl Operand {
    fn get<'a>(&'a self, item: &'a Item) -> Option<Cow<'a, Value>> {
        match self {
            Self::Path(path) => path.get(item).map(Cow::Borrowed),
            Self::Value(value) => Some(Cow::Borrowed(value)),
            Self::Size(path) => size_of_value(path.get(item)?).map(Cow::Owned),
        }
    }
}

pub(crate) fn size_of_value(value: &Value) -> Option<Value> {
    Some(Value::Number(i64::try_from(value.length()?).ok()?.into()))
}

fn contains(whole: &Value, part: &Value) -> bool {
    // A search first reads all of `part`, which a filter would repeat for each small item.
    let has_run = |whole: &[u8], part: &[u8]| part.len() <= whole.len() && memchr::memmem::find(whole, part).is_some();
    match (whole, part) {
        (Value::String(whole), Value::String(part)) => has_run(whole.as_bytes(), part.as_bytes()),
        (Value::Binary(whole), Value::Binary(part)) => has_run(whole, part),
        (Value::StringSet(set), Value::String(member)) => set.contains(member),
        (Value::NumberSet(set), Value::Number(member)) => set.contains(member),
        (Value::BinarySet(set), Value::Binary(member)) => set.contains(member),
        (Value::List(list), element) => list.contains(element),
        _ => false,
    }
}
