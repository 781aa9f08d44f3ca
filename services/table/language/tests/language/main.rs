//! The language against naive oracles, examples and golden bytes.

#![cfg(test)]

mod expressions;
mod numbers;
mod stored;

use holdfast_table_language::{Item, Value};

fn number(text: &str) -> Value {
    Value::Number(text.parse().unwrap())
}

fn string(text: &str) -> Value {
    Value::String(text.into())
}

fn item<const COUNT: usize>(attributes: [(&str, Value); COUNT]) -> Item {
    attributes.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
