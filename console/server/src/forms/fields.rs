//! The fields of each form.

use holdfast_types::units::format_size;
use holdfast_views::Volume;

use super::{Form, Subject};
use crate::action::Kind;
use crate::viewer::Scope;

pub struct Field {
    pub name: &'static str,
    pub label: &'static str,
    pub hint: String,
    pub default: String,
    /// Empty: any text.
    pub choices: Vec<String>,
}

impl Field {
    fn new(name: &'static str, label: &'static str, hint: &str, default: impl ToString) -> Field {
        Field { name, label, hint: hint.to_owned(), default: default.to_string(), choices: Vec::new() }
    }
}

impl Form<'_> {
    pub fn fields(&self) -> Vec<Field> {
        let name = Field::new("name", "Name", "Lower-case letters, digits and hyphens.", "");
        let replicas =
            |default| Field::new("replicas", "Replicas", "1 to 5. With 3, it survives the loss of one node.", default);
        let size = |hint: &str| Field::new("size", "Size", hint, "");
        let class = || {
            let choices: Vec<String> = self.inventory.classes.iter().cloned().collect();
            let hint = "It decides the number of replicas, the file system and encryption.";
            Field {
                default: choices.first().cloned().unwrap_or_default(),
                choices,
                ..Field::new("class", "Storage class", hint, "")
            }
        };
        match (self.kind, self.subject) {
            (Kind::Create, _) if self.is_kubernetes => {
                let own = match &self.viewer.volumes {
                    Scope::Namespaces(namespaces) => namespaces.first().map_or("", String::as_str),
                    Scope::All => "default",
                };
                let namespace = Field::new("namespace", "Namespace", "That of the pods that will use it.", own);
                vec![name, namespace, size("Such as 10GiB. It can grow later."), class()]
            }
            (Kind::Create, _) => vec![name, size("Such as 10GiB. It can grow later."), replicas(3)],
            (Kind::Restore, _) if self.is_kubernetes => vec![name, class()],
            (Kind::Snapshot, _) if !self.is_kubernetes => {
                vec![Field { hint: "Any text of up to 253 bytes.".into(), ..name }]
            }
            (Kind::Snapshot | Kind::Clone | Kind::Restore, _) => vec![name],
            (Kind::Grow, Subject::Volume { volume, .. }) => {
                vec![size(&format!(
                    "More than the present {}. A volume cannot shrink.",
                    format_size(volume.size_bytes)
                ))]
            }
            (Kind::Replicas, Subject::Volume { volume, .. }) => vec![replicas(volume.replicas_wanted)],
            (Kind::Limits, Subject::Volume { volume, .. }) => limits(volume),
            (Kind::Class, _) => {
                vec![Field::new("class", "VolumeAttributesClass", "It sets limits and the number of replicas.", "")]
            }
            (Kind::BackUp, _) if self.is_kubernetes => {
                let choices = self.stores();
                let store = Field::new("store", "Store", "A BackupStore that this namespace may use.", "");
                vec![Field { default: choices.first().cloned().unwrap_or_default(), choices, ..store }]
            }
            _ => Vec::new(),
        }
    }

    /// The names of the stores that the subject can be backed up to.
    pub(super) fn stores(&self) -> Vec<String> {
        let admits = |namespaces: &[String]| {
            namespaces.is_empty() || namespaces.iter().any(|namespace| Some(&**namespace) == self.subject.namespace())
        };
        self.inventory
            .stores
            .iter()
            .filter(|(_, store)| admits(&store.namespaces))
            .map(|(name, _)| name.clone())
            .collect()
    }
}

fn limits(volume: &Volume) -> Vec<Field> {
    let limits = volume.limits.unwrap_or_default();
    let count = |limit: u64| if limit == 0 { String::new() } else { limit.to_string() };
    // A rounded size would change a limit that the viewer leaves alone.
    let size =
        |limit: u64| Some(format_size(limit)).filter(|text| limit > 0 && !text.contains('.')).unwrap_or(count(limit));
    vec![
        Field::new("read-iops", "Reads per second", "At least 10; empty for no limit.", count(limits.read_iops)),
        Field::new("write-iops", "Writes per second", "At least 10; empty for no limit.", count(limits.write_iops)),
        Field::new(
            "read-bytes",
            "Bytes read per second",
            "Such as 50MiB; empty for no limit.",
            size(limits.read_bytes_per_second),
        ),
        Field::new(
            "write-bytes",
            "Bytes written per second",
            "Such as 50MiB; empty for no limit.",
            size(limits.write_bytes_per_second),
        ),
    ]
}
