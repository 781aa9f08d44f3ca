//! The values, keys and expressions of DynamoDB's API. The gateway parses expressions, and the engine evaluates them.
//!
//! The crate knows neither JSON nor rows. Its messages have Amazon's wording, since applications match on them.
//! Conditions are flat lists, and no other tree is deeper than [`LEVELS_MAX`], which bounds the use of the stack.
//!
//! Every type that implements `Serialize` is stored in postcard's encoding: keep the order of its fields and variants.

mod condition;
mod key;
mod key_condition;
mod number;
mod parser;
mod path;
mod projection;
mod schema;
mod substitutions;
mod update;
mod value;

pub use condition::{Comparator, Condition, Junction, Operand, Test};
pub use key::{KeyAttribute, KeySchema, KeyType, PARTITION_KEY_BYTES_MAX, SORT_KEY_BYTES_MAX};
pub use key_condition::{KeyCondition, SortCondition};
pub use number::Number;
pub use parser::{EXPRESSION_BYTES_MAX, OPERATORS_MAX};
pub use path::Path;
pub use projection::Projection;
pub use schema::{Definition, IndexDefinition, Projected};
pub use substitutions::Substitutions;
pub use update::{Action, Term, Update};
pub use value::{ITEM_BYTES_MAX, Item, LEVELS_MAX, Value, check_attribute_name, item_bytes, item_memory_bytes};

/// The message of a `ValidationException`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

impl Invalid {
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    /// Puts Amazon's usual introduction before `detail`.
    pub fn parameter(detail: impl std::fmt::Display) -> Self {
        Self(format!("One or more parameter values were invalid: {detail}"))
    }

    /// A value has more than [`LEVELS_MAX`] levels.
    pub fn too_deep() -> Self {
        Self::new(
            "Nesting Levels have exceeded supported limits: \
             Attributes in the item have nested levels beyond supported limit",
        )
    }
}
