//! Updates of an item. Every path and operand refers to the item as it was before the update.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{ITEM_BYTES_MAX, Invalid, Item, KeySchema, LEVELS_MAX, Number, Path, Projection, Value};

/// The default changes nothing, but creates an absent item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The paths are sorted, and apart from each other.
    actions: Vec<(Path, Action)>,
    /// Whether it came from `AttributeUpdates`, which has another message for a wrong type.
    is_older_form: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Set(Term),
    Remove,
    /// Adds to a number, a set or a list.
    Add(Arc<Value>),
    /// Takes members out of a set.
    Delete(Arc<Value>),
}

/// The right side of an assignment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Term {
    Path(Path),
    Value(Arc<Value>),
    IfNotExists(Path, Box<Term>),
    ListAppend(Box<[Term; 2]>),
    Plus(Box<[Term; 2]>),
    Minus(Box<[Term; 2]>),
}

impl Update {
    pub(crate) fn new(mut actions: Vec<(Path, Action)>) -> Result<Self, Invalid> {
        actions.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
        actions.array_windows().try_for_each(|[(left, _), (right, _)]| left.check_apart(right))?;
        Ok(Self { actions, is_older_form: false })
    }

    /// Makes the update for the parameter `AttributeUpdates`. Fails if two paths overlap.
    pub fn of_attribute_updates(actions: Vec<(Path, Action)>) -> Result<Self, Invalid> {
        Ok(Self { is_older_form: true, ..Self::new(actions)? })
    }

    /// Checks that the update leaves the key alone.
    pub fn check_keys(&self, keys: &KeySchema) -> Result<(), Invalid> {
        self.check_untouched(|name| keys.contains(name))
    }

    /// The parts of an item that the update names.
    pub fn projection(&self) -> Projection {
        Projection { paths: self.actions.iter().map(|(path, _)| path.clone()).collect() }
    }

    /// Returns the new item, or `None` if it is absent and the update only removes.
    ///
    /// It stops once the new values alone exceed the size of an item. The caller checks the size of the whole.
    pub fn apply(&self, key: &Item, former: Option<&Item>) -> Result<Option<Item>, Invalid> {
        self.check_untouched(|name| key.contains_key(name))?;
        let only_removes = self.actions.iter().all(|(_, action)| matches!(action, Action::Remove | Action::Delete(_)));
        if former.is_none() && only_removes && !self.actions.is_empty() {
            return Ok(None);
        }
        let former = former.unwrap_or(key);
        let mut item = former.clone();
        let mut removed_paths = Vec::new();
        let mut new_bytes = 0;
        for (path, action) in &self.actions {
            if !path.has_parent(former) {
                return Err(Invalid::new("The document path provided in the update expression is invalid for update"));
            }
            let old_value = path.get(former);
            let Some(value) = self.new_value(action, old_value, former)? else {
                if old_value.is_some() {
                    removed_paths.push(path);
                }
                continue;
            };
            new_bytes += value.bytes();
            if new_bytes > ITEM_BYTES_MAX {
                return Err(too_large());
            }
            if !value.fits_levels(LEVELS_MAX.saturating_sub(path.steps.len())) {
                return Err(Invalid::too_deep());
            }
            path.replace(&mut item, Some(value));
        }
        // A removal shifts the later elements of its list, so those go first.
        for path in removed_paths.into_iter().rev() {
            path.replace(&mut item, None);
        }
        Ok(Some(item))
    }

    fn check_untouched(&self, is_key: impl Fn(&str) -> bool) -> Result<(), Invalid> {
        let Some((path, _)) = self.actions.iter().find(|(path, _)| is_key(&path.attribute)) else { return Ok(()) };
        Err(Invalid::parameter(format!(
            "Cannot update attribute {}. This attribute is part of the key",
            path.attribute
        )))
    }

    fn new_value(&self, action: &Action, old_value: Option<&Value>, former: &Item) -> Result<Option<Value>, Invalid> {
        match (action, old_value) {
            (Action::Set(term), _) => term.evaluate(former).map(Some),
            (Action::Remove, _) | (Action::Delete(_), None) => Ok(None),
            (Action::Add(value), None) => Ok(Some(Value::clone(value))),
            (Action::Add(value) | Action::Delete(value), Some(old_value))
                if self.is_older_form && value.type_name() != old_value.type_name() =>
            {
                Err(Invalid::new("Type mismatch for attribute to update"))
            }
            (Action::Add(value), Some(old_value)) => add(old_value, value).map(Some),
            (Action::Delete(value), Some(old_value)) => delete(old_value, value),
        }
    }
}

impl Term {
    fn evaluate(&self, item: &Item) -> Result<Value, Invalid> {
        match self {
            Self::Path(path) => path.get(item).cloned().ok_or_else(|| {
                Invalid::new("The provided expression refers to an attribute that does not exist in the item")
            }),
            Self::Value(value) => Ok(Value::clone(value)),
            Self::IfNotExists(path, default) => match path.get(item) {
                Some(value) => Ok(value.clone()),
                None => default.evaluate(item),
            },
            Self::ListAppend(terms) => {
                let mut list = terms[0].list(item)?;
                list.extend(terms[1].list(item)?);
                Ok(Value::List(list))
            }
            Self::Plus(terms) => terms[0].number(item)?.plus(terms[1].number(item)?).map(Value::Number),
            Self::Minus(terms) => terms[0].number(item)?.minus(terms[1].number(item)?).map(Value::Number),
        }
    }

    fn list(&self, item: &Item) -> Result<Vec<Value>, Invalid> {
        match self.evaluate(item)? {
            value if value.bytes() > ITEM_BYTES_MAX => Err(too_large()),
            Value::List(list) => Ok(list),
            _ => Err(wrong_type()),
        }
    }

    fn number(&self, item: &Item) -> Result<Number, Invalid> {
        match self.evaluate(item)? {
            Value::Number(number) => Ok(number),
            _ => Err(wrong_type()),
        }
    }
}

fn add(old_value: &Value, addition: &Value) -> Result<Value, Invalid> {
    Ok(match (old_value, addition) {
        (Value::Number(left), Value::Number(right)) => Value::Number(left.plus(*right)?),
        (Value::List(left), Value::List(right)) => Value::List([left.as_slice(), right].concat()),
        (Value::StringSet(left), Value::StringSet(right)) => Value::StringSet(left | right),
        (Value::NumberSet(left), Value::NumberSet(right)) => Value::NumberSet(left | right),
        (Value::BinarySet(left), Value::BinarySet(right)) => Value::BinarySet(left | right),
        _ => return Err(wrong_type()),
    })
}

fn delete(set: &Value, members: &Value) -> Result<Option<Value>, Invalid> {
    let rest = match (set, members) {
        (Value::StringSet(left), Value::StringSet(right)) => Value::StringSet(left - right),
        (Value::NumberSet(left), Value::NumberSet(right)) => Value::NumberSet(left - right),
        (Value::BinarySet(left), Value::BinarySet(right)) => Value::BinarySet(left - right),
        _ => return Err(wrong_type()),
    };
    Ok((rest.length() != Some(0)).then_some(rest))
}

fn wrong_type() -> Invalid {
    Invalid::new("An operand in the update expression has an incorrect data type")
}

pub(crate) fn too_large() -> Invalid {
    Invalid::new("Item size to update has exceeded the maximum allowed size")
}
