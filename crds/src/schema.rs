//! Corrections of the schemas that are derived from the types.

use schemars::Schema;

/// For an optional field with an enum. kube would give it the description of the enum instead of its own.
pub(crate) fn keep_description(field: &mut Schema) {
    if let Some(description) = field.get("description").cloned()
        && let Some(values) = field.pointer_mut("/anyOf/0")
    {
        values["description"] = description;
    }
}
