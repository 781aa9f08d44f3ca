//! [`Reply`]: writes the JSON of a response without building a tree, so that each item can be dropped once written.

use holdfast_table_language::Item;
use serde::Serialize;

use super::values::Typed;

/// Room for a small item, which then needs one allocation.
const USUAL_BYTES: usize = 512;

/// An object that is not yet closed.
#[derive(Debug, Default)]
pub struct Reply(Vec<u8>);

/// The elements of a list, with commas between them.
#[derive(Default)]
pub struct List(Vec<u8>);

impl Reply {
    pub fn with(mut self, name: &str, value: impl Serialize) -> Self {
        self.begin_member(name);
        write(&mut self.0, value);
        self
    }

    pub fn with_optional(self, name: &str, value: Option<impl Serialize>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    pub fn with_item(self, name: &str, item: Option<&Item>) -> Self {
        self.with_optional(name, item.map(Typed))
    }

    pub fn with_object(mut self, name: &str, object: Reply) -> Self {
        self.begin_member(name);
        self.0.extend(object.finish());
        self
    }

    pub fn with_list(mut self, name: &str, list: List) -> Self {
        self.begin_member(name);
        self.0.reserve(list.0.len() + "[]}".len());
        self.0.push(b'[');
        self.0.extend(list.0);
        self.0.push(b']');
        self
    }

    pub fn finish(mut self) -> Vec<u8> {
        if self.0.is_empty() {
            self.0.push(b'{');
        }
        self.0.push(b'}');
        self.0
    }

    fn begin_member(&mut self, name: &str) {
        if self.0.is_empty() {
            self.0.reserve(USUAL_BYTES);
            self.0.push(b'{');
        } else {
            self.0.push(b',');
        }
        write(&mut self.0, name);
        self.0.push(b':');
    }
}

impl List {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns by how many bytes the list has grown.
    pub fn push_item(&mut self, item: &Item) -> usize {
        let former_bytes = self.0.len();
        self.begin_element();
        write(&mut self.0, Typed(item));
        self.0.len() - former_bytes
    }

    /// Returns by about how many bytes the list has grown.
    pub fn push_object(&mut self, object: Reply) -> usize {
        let text = object.finish();
        self.begin_element();
        self.0.extend_from_slice(&text);
        text.len()
    }

    fn begin_element(&mut self) {
        if !self.is_empty() {
            self.0.push(b',');
        }
    }
}

fn write(text: &mut Vec<u8>, value: impl Serialize) {
    serde_json::to_writer(text, &value).expect("all keys are strings, and a vector takes every write");
}
