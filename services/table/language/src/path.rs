//! Document paths, such as `orders[2].price`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Invalid, Item, Value};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Path {
    pub(crate) attribute: String,
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Step {
    Member(String),
    Element(usize),
}

impl Path {
    /// The path of a whole attribute. Dots in the name have no meaning.
    pub fn of_attribute(name: &str) -> Result<Self, Invalid> {
        crate::check_attribute_name(name)?;
        Ok(Self { attribute: name.to_owned(), steps: Vec::new() })
    }

    pub(crate) fn get<'a>(&self, item: &'a Item) -> Option<&'a Value> {
        self.steps.iter().try_fold(item.get(&self.attribute)?, |value, step| step.get(value))
    }

    /// Whether the item has the map or list in which the path ends.
    pub(crate) fn has_parent(&self, item: &Item) -> bool {
        let Some((last_step, steps)) = self.steps.split_last() else { return true };
        let parent =
            item.get(&self.attribute).and_then(|root| steps.iter().try_fold(root, |value, step| step.get(value)));
        matches!((parent, last_step), (Some(Value::Map(_)), Step::Member(_)) | (Some(Value::List(_)), Step::Element(_)))
    }

    /// Sets the value, or removes it. Beyond the end of a list it appends. Without a parent it does nothing.
    pub(crate) fn replace(&self, item: &mut Item, value: Option<Value>) {
        let Some((last_step, steps)) = self.steps.split_last() else {
            return replace_member(item, &self.attribute, value);
        };
        let root = item.get_mut(&self.attribute);
        let parent = root.and_then(|root| steps.iter().try_fold(root, |value, step| step.get_mut(value)));
        match (parent, last_step) {
            (Some(Value::Map(map)), Step::Member(name)) => replace_member(map, name, value),
            (Some(Value::List(list)), &Step::Element(index)) if index < list.len() => {
                list.splice(index..=index, value);
            }
            (Some(Value::List(list)), Step::Element(_)) => list.extend(value),
            _ => {}
        }
    }

    /// Checks that neither path contains the other, and that they do not take one value for both a map and a list.
    /// Among sorted paths it is enough to check neighbours.
    pub(crate) fn check_apart(&self, other: &Self) -> Result<(), Invalid> {
        if self.attribute != other.attribute {
            return Ok(());
        }
        let verb = match self.steps.iter().zip(&other.steps).find(|(left, right)| left != right) {
            None => "overlap",
            Some((Step::Member(_), Step::Member(_)) | (Step::Element(_), Step::Element(_))) => return Ok(()),
            Some(_) => "conflict",
        };
        Err(Invalid(format!(
            "Two document paths {verb} with each other; must remove or rewrite one of these paths; \
             path one: {self}, path two: {other}"
        )))
    }
}

impl fmt::Display for Path {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "[{}", self.attribute)?;
        for step in &self.steps {
            match step {
                Step::Member(name) => write!(formatter, ", {name}")?,
                Step::Element(index) => write!(formatter, ", [{index}]")?,
            }
        }
        formatter.write_str("]")
    }
}

impl Step {
    fn get<'a>(&self, parent: &'a Value) -> Option<&'a Value> {
        match (parent, self) {
            (Value::Map(map), Self::Member(name)) => map.get(name),
            (Value::List(list), Self::Element(index)) => list.get(*index),
            _ => None,
        }
    }

    pub(crate) fn get_mut<'a>(&self, parent: &'a mut Value) -> Option<&'a mut Value> {
        match (parent, self) {
            (Value::Map(map), Self::Member(name)) => map.get_mut(name),
            (Value::List(list), Self::Element(index)) => list.get_mut(*index),
            _ => None,
        }
    }
}

fn replace_member(map: &mut Item, name: &str, value: Option<Value>) {
    match value {
        Some(value) => map.insert(name.to_owned(), value),
        None => map.remove(name),
    };
}
