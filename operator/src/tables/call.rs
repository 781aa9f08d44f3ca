//! [`Call`]: a change that the server of a table store makes.

use holdfast_wire_api::v1;

#[derive(Clone, PartialEq)]
pub enum Call {
    Configure(v1::TableSettings),
    PutKey { key: v1::TableKey, imported: bool },
    DeleteKey(String),
}
