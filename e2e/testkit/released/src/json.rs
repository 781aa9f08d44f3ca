//! [`JsonShape`]: the paths in the output of a command, with the types of their values.

use serde_json::Value;

use crate::Names;

/// Its names are the command and a path, such as `volume get v $.replicas[].node`.
pub struct JsonShape {
    /// What all its names begin with.
    root: String,
    pub names: Names,
    /// The names that were null, and those of the elements of empty arrays. The output shows nothing about their types.
    without_value: Vec<String>,
}

impl JsonShape {
    pub fn of(command: &str, output: &Value) -> JsonShape {
        let mut shape = JsonShape { root: format!("{command} $"), names: Names::default(), without_value: Vec::new() };
        shape.add(shape.root.clone(), output);
        shape
    }

    /// What a reader of the released output of this command would miss.
    pub fn violations(&self, released: &Names) -> Vec<String> {
        released.filtered(|name| is_at_or_below(name, &self.root)).violations(&self.names)
    }

    /// The same, but a null or an empty array may stand for any value. This is for commands that cannot be repeated until
    /// all storage nodes have reported.
    pub fn violations_of_present_values(&self, released: &Names) -> Vec<String> {
        let has_value = |name: &str| !self.without_value.iter().any(|path| is_at_or_below(name, path));
        self.violations(&released.filtered(has_value))
    }

    fn add(&mut self, name: String, value: &Value) {
        let kind = match value {
            Value::Null => {
                self.without_value.push(name.clone());
                ""
            }
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(elements) => {
                if elements.is_empty() {
                    self.without_value.push(format!("{name}[]"));
                }
                for element in elements {
                    self.add(format!("{name}[]"), element);
                }
                "array"
            }
            Value::Object(fields) => {
                for (key, field) in fields {
                    self.add(format!("{name}.{key}"), field);
                }
                "object"
            }
        };
        self.names.add(name, kind);
    }
}

fn is_at_or_below(name: &str, path: &str) -> bool {
    name.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn released() -> Names {
        JsonShape::of("get", &json!({ "sizeBytes": 1, "snapshots": [{ "sizeBytes": 1 }] })).names
    }

    #[test]
    fn a_renamed_key_is_missed_although_its_word_stands_elsewhere() {
        let today = JsonShape::of("get", &json!({ "size": null, "snapshots": [{ "sizeBytes": 1 }] }));
        assert_eq!(today.violations_of_present_values(&released()), ["get $.sizeBytes is missing"]);
    }

    #[test]
    fn another_type_is_a_violation_and_a_further_key_is_none() {
        let today = JsonShape::of("get", &json!({ "sizeBytes": 1, "new": 1, "snapshots": [{ "sizeBytes": "1" }] }));
        assert_eq!(today.violations(&released()), [r#"get $.snapshots[].sizeBytes was "number" and is now "string""#]);
    }

    #[test]
    fn an_absent_value_passes_only_where_that_is_allowed() {
        let today = JsonShape::of("get", &json!({ "sizeBytes": null, "snapshots": [] }));
        assert_eq!(today.violations_of_present_values(&released()), [""; 0]);
        assert_eq!(today.violations(&released()).len(), 3);
    }
}
