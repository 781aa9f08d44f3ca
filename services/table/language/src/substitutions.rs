//! The `#names` and `:values` that the expressions of one request share.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{Invalid, Item, Value, check_attribute_name, item_bytes};

const NAMES: &str = "ExpressionAttributeNames";
const VALUES: &str = "ExpressionAttributeValues";
const PLACEHOLDER_BYTES_MAX: usize = 255;
/// Amazon's limit for all names and values. It also bounds the copies that their repeated uses make.
const BYTES_MAX: usize = 2 << 20;

#[derive(Debug, Default)]
pub struct Substitutions {
    names: BTreeMap<String, Entry<String>>,
    values: BTreeMap<String, Entry<Arc<Value>>>,
    copied_bytes: usize,
}

#[derive(Debug)]
struct Entry<T> {
    content: T,
    is_used: bool,
}

impl Substitutions {
    /// Checks the syntax of the placeholders, and all sizes.
    pub fn new(names: BTreeMap<String, String>, values: Item) -> Result<Self, Invalid> {
        let mut bytes = item_bytes(&values);
        let mut substitutions = Self::default();
        for (placeholder, name) in names {
            check_placeholder(NAMES, '#', &placeholder)?;
            check_attribute_name(&name)
                .map_err(|error| Invalid(format!("{NAMES} contains invalid value: {error} for key {placeholder}")))?;
            bytes += placeholder.len() + name.len();
            substitutions.names.insert(placeholder, Entry { content: name, is_used: false });
        }
        for (placeholder, value) in values {
            check_placeholder(VALUES, ':', &placeholder)?;
            substitutions.values.insert(placeholder, Entry { content: Arc::new(value), is_used: false });
        }
        if bytes > BYTES_MAX {
            return Err(Invalid(format!("Combined size of {NAMES} and {VALUES} exceeds max size of 2 MB")));
        }
        Ok(substitutions)
    }

    /// The memory that the second and further uses of placeholders take.
    pub fn copied_bytes(&self) -> usize {
        self.copied_bytes
    }

    /// Checks that each placeholder stood in an expression.
    pub fn check_all_used(&self) -> Result<(), Invalid> {
        check_used(NAMES, &self.names)?;
        check_used(VALUES, &self.values)
    }

    pub(crate) fn name(&mut self, placeholder: &str) -> Result<String, Invalid> {
        let Some(entry) = self.names.get_mut(placeholder) else {
            return Err(Invalid(format!(
                "An expression attribute name used in the document path is not defined; attribute name: {placeholder}"
            )));
        };
        entry.copy(&mut self.copied_bytes, String::len)
    }

    pub(crate) fn value(&mut self, placeholder: &str) -> Result<Arc<Value>, Invalid> {
        let Some(entry) = self.values.get_mut(placeholder) else {
            return Err(Invalid(format!(
                "An expression attribute value used in expression is not defined; attribute value: {placeholder}"
            )));
        };
        entry.copy(&mut self.copied_bytes, |value| value.memory_bytes())
    }
}

impl<T: Clone> Entry<T> {
    fn copy(&mut self, copied_bytes: &mut usize, bytes_of: fn(&T) -> usize) -> Result<T, Invalid> {
        if self.is_used {
            *copied_bytes += bytes_of(&self.content);
        }
        if *copied_bytes > BYTES_MAX {
            return Err(Invalid::new(
                "Expression size has exceeded the maximum allowed size; use large names and values less often",
            ));
        }
        self.is_used = true;
        Ok(self.content.clone())
    }
}

pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn check_placeholder(parameter: &str, sign: char, placeholder: &str) -> Result<(), Invalid> {
    if placeholder.len() > PLACEHOLDER_BYTES_MAX {
        return Err(Invalid(format!(
            "{parameter} contains invalid key: The expression attribute map contains a key that is too long; \
             size of key: {}",
            placeholder.len()
        )));
    }
    if !placeholder.strip_prefix(sign).is_some_and(|word| !word.is_empty() && word.bytes().all(is_word_byte)) {
        return Err(Invalid(format!("{parameter} contains invalid key: Syntax error; key: \"{placeholder}\"")));
    }
    Ok(())
}

fn check_used<T>(parameter: &str, entries: &BTreeMap<String, Entry<T>>) -> Result<(), Invalid> {
    let unused_keys: Vec<&str> =
        entries.iter().filter(|(_, entry)| !entry.is_used).map(|(key, _)| key.as_str()).collect();
    if unused_keys.is_empty() {
        return Ok(());
    }
    Err(Invalid(format!("Value provided in {parameter} unused in expressions: keys: {{{}}}", unused_keys.join(", "))))
}
