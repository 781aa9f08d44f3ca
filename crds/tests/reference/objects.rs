//! The fields of all kinds, from the schemas that the API server enforces.

use std::collections::{BTreeMap, VecDeque};

use holdfast_crds::{
    BackupStore, BucketClaim, Keyspace, S3Store, StorageCluster, StorageDisk, StorageNode, TableStore, Volume,
    VolumeBackup, VolumeBackupSchedule, VolumeMirror, VolumeRevert, VolumeSnapshotSchedule, describe,
};
use holdfast_testkit_released::reference::{Table, check};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use kube::CustomResourceExt as _;

use crate::types::{items, with_limits};

/// Fields that have a type of the Kubernetes API, which Kubernetes documents.
const OF_KUBERNETES: [(&str, &str); 6] = [
    ("selector", "LabelSelector"),
    ("conditions", "list of Condition"),
    ("resources", "ResourceRequirements"),
    ("controllerResources", "ResourceRequirements"),
    ("tolerations", "list of Toleration"),
    ("controllerTolerations", "list of Toleration"),
];

/// Fields of a status that mean the same for all kinds. The page of conditions describes them once.
const COMMON_STATUS_FIELDS: [&str; 2] = ["conditions", "observedGeneration"];

type Fields = BTreeMap<String, JSONSchemaProps>;

#[test]
fn the_reference_describes_every_field() {
    let pages = [
        ("storagecluster.md", StorageCluster::crd()),
        ("objects.md", Volume::crd()),
        ("objects.md", StorageNode::crd()),
        ("objects.md", StorageDisk::crd()),
        ("objects.md", Keyspace::crd()),
        ("objects.md", TableStore::crd()),
        ("objects.md", VolumeRevert::crd()),
        ("objects.md", VolumeSnapshotSchedule::crd()),
        ("buckets.md", S3Store::crd()),
        ("buckets.md", BucketClaim::crd()),
        ("backups.md", BackupStore::crd()),
        ("backups.md", VolumeBackup::crd()),
        ("backups.md", VolumeBackupSchedule::crd()),
        ("backups.md", VolumeMirror::crd()),
    ];
    for (page, definition) in pages {
        let kind = &definition.spec.names.kind;
        let schema = definition.spec.versions[0].schema.as_ref().unwrap().open_api_v3_schema.as_ref().unwrap();
        let fields = schema.properties.as_ref().unwrap();
        // The rules of the whole object are about its name.
        let of_name = messages(schema).map(|message| ("metadata.name".to_owned(), message)).collect();
        check(page, &format!("{kind} spec"), &spec(&fields["spec"], of_name));
        check(page, &format!("{kind} status"), &status(&fields["status"]));
    }
}

/// The fields, and the rules that no type expresses.
fn spec<'a>(schema: &'a JSONSchemaProps, mut rules: Vec<(String, &'a str)>) -> String {
    let mut table = Table::new(&["Field", "Type", "Default", "Description"]);
    for row in rows(schema) {
        let kind = row.kind + if row.is_required { ", required" } else { "" };
        let default = describe::default(row.schema).map(|default| format!("`{default}`")).unwrap_or_default();
        table.row(&[&format!("`{}`", row.path), &kind, &default, &row.description]);
        if !row.is_repeated {
            rules.extend(messages(row.schema).map(|message| (row.path.clone(), message)));
        }
    }
    // Whether a field may be added or removed is a rule of the object around it, with the message of the field.
    let is_new = |message: &&str| !rules.iter().any(|(_, known)| known == message);
    let of_spec: Vec<(String, &str)> =
        messages(schema).filter(is_new).map(|message| ("spec".into(), message)).collect();
    rules.extend(of_spec);
    if rules.is_empty() {
        return table.text().to_owned();
    }
    let mut refused = Table::new(&["Field", "Rule"]);
    rules.iter().for_each(|(path, message)| refused.row(&[&format!("`{path}`"), message]));
    format!("{}\nKubernetes enforces these rules:\n\n{}", table.text(), refused.text())
}

fn status(schema: &JSONSchemaProps) -> String {
    let mut table = Table::new(&["Field", "Type", "Description"]);
    for row in rows(schema).into_iter().filter(|row| !COMMON_STATUS_FIELDS.contains(&row.path.as_str())) {
        table.row(&[&format!("`{}`", row.path), &row.kind, &row.description]);
    }
    table.text().to_owned()
}

/// The messages of the rules of one object or field.
fn messages(schema: &JSONSchemaProps) -> impl Iterator<Item = &str> {
    let rules = schema.x_kubernetes_validations.iter().flatten();
    rules.map(|rule| rule.message.as_deref().expect("every rule has a message"))
}

struct Row<'a> {
    path: String,
    kind: String,
    schema: &'a JSONSchemaProps,
    is_required: bool,
    description: String,
    /// An earlier object has the same field, so its rules are listed already.
    is_repeated: bool,
}

/// All fields below `schema`, sorted by path. An object that equals an earlier one only refers to it.
fn rows(schema: &JSONSchemaProps) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    let mut objects: Vec<(&Fields, String)> = Vec::new();
    let mut described: Vec<&Fields> = Vec::new();
    // Breadth first, so that an object is described where its path is shortest.
    let mut queue = VecDeque::from([(String::new(), schema)]);
    while let Some((prefix, parent)) = queue.pop_front() {
        let fields = parent.properties.as_ref().expect("only objects are queued");
        for (name, schema) in fields {
            let path = format!("{prefix}{name}");
            let of_kubernetes = OF_KUBERNETES.iter().find(|(field, _)| field == name);
            let mut row = Row {
                kind: of_kubernetes.map_or_else(|| with_limits(schema), |(_, kind)| (*kind).to_owned()),
                schema,
                is_required: parent.required.iter().flatten().any(|required| required == name),
                description: schema.description.clone().unwrap_or_else(|| panic!("{path} has no description")),
                is_repeated: described.iter().any(|earlier| earlier.get(name) == Some(schema)),
                path,
            };
            let (object, below) = items(schema).map_or((schema, "."), |items| (items, "[]."));
            if let Some(fields) = object.properties.as_ref().filter(|_| of_kubernetes.is_none()) {
                if let Some((_, earlier)) = objects.iter().find(|(earlier, _)| *earlier == fields) {
                    row.description += &format!(" Fields: as in `{earlier}`.");
                    row.is_repeated = true;
                } else {
                    objects.push((fields, row.path.clone()));
                    queue.push_back((format!("{}{below}", row.path), object));
                }
            }
            rows.push(row);
        }
        described.push(fields);
    }
    rows.sort_by(|a, b| a.path.cmp(&b.path));
    rows
}
