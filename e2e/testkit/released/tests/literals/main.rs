//! Names that code writes as text (labels, reason codes) are compared with the string literals of production
//! code. If all names of a kind come from one place in the code, a test there should pass them to `assert_kept`, and the
//! row here should go.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use holdfast_testkit_released::{Names, assert_kept, lists};

/// Kinds of names, with the directories whose code defines them.
const KINDS: [(&str, &[&str]); 6] = [
    ("conditions", &["crds/src"]),
    ("json", &["attach/agent/src", "attach/control/src", "attach/peers/src", "ctl/src", "console/views/src"]),
    (
        "keys",
        &[
            "charts/holdfast/templates",
            "crds/src",
            "csi-driver/src",
            "ctl/src",
            "base/cipher/src",
            "base/process/src",
            "base/service-names/src",
            "operator/src",
            "base/transport/src",
            "backup/cluster/src",
        ],
    ),
    ("ports", &["charts/holdfast/templates", "operator/src", "base/service-names/src"]),
    (
        "reasons",
        &[
            "crds/src",
            "csi-driver/src",
            "ctl/src",
            "operator/src",
            "storage-node/metadata/src",
            "storage-node/node/src",
            "base/reasons/src",
            "base/api/src",
        ],
    ),
    ("states", &["attach/daemon/src", "ctl/src", "operator/src", "base/reasons/src"]),
];

#[test]
fn released_names_still_occur_in_production_code() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let mut missing = Vec::new();
    for (kind, directories) in KINDS {
        let mut words = BTreeSet::new();
        for directory in directories {
            for file in files(&root.join(directory)) {
                words.extend(literals(&std::fs::read_to_string(&file).expect("source code is text")));
            }
        }
        let lists = lists(kind);
        assert!(!lists.is_empty(), "no release has a list {kind}.txt");
        for (version, released) in lists {
            let lost = released.iter().map(|(name, _)| name).filter(|name| !words.contains(*name));
            missing.extend(lost.map(|name| format!("{version}: {kind}: {name}")));
        }
    }
    assert!(missing.is_empty(), "public names of released versions must go on working:\n{}", missing.join("\n"));
}

/// The tables of that page are compared with what each process answers to `/metrics`.
#[test]
fn released_metrics_keep_their_types_and_labels() {
    let mut today = Names::default();
    for row in include_str!("../../../../../docs/reference/metrics.md").replace('`', "").lines() {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let ["", name, kind @ ("counter" | "gauge" | "histogram"), labels, ..] = cells[..] else { continue };
        let name = if kind == "counter" { name.trim_end_matches("_total") } else { name };
        today.add(name, kind);
        // The page shows a storage node with one disk. `only_series_of_several_disks_name_the_disk` checks this label.
        if name.starts_with("holdfast_disk_") {
            today.add(name, "label=disk");
        }
        for label in labels.split_terminator(", ") {
            today.add(name, format!("label={label}"));
        }
    }
    assert_kept("metrics", &today);
}

#[test]
fn released_packages_keep_their_names() {
    let mut today = Names::default();
    for line in include_str!("../../../../../Cargo.lock").lines() {
        if let Some(name) = line.strip_prefix("name = ").filter(|name| name.contains("holdfast")) {
            today.add(name.trim_matches('"'), "");
        }
    }
    assert_kept("packages", &today);
}

/// The files below a directory, without tests.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display())) {
        let path = entry.expect("the directory is readable").path();
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() { files.extend(self::files(&path)) } else { files.push(path) }
    }
    files
}

/// The words that production code has between quotes, the fields of serialized structs, and words that cannot be
/// anything but names or ports: those need no quotes in templates of the chart and in scripts.
fn literals(text: &str) -> BTreeSet<String> {
    let production = text.split("\n#[cfg(test)]").next().expect("a split has a first part");
    let code = production.lines().filter(|line| !line.trim_start().starts_with("//"));
    let is_of_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '/');
    let has_camel_case = production.contains(r#"rename_all = "camelCase""#);
    let mut words = BTreeSet::new();
    for line in code {
        for (index, part) in line.split('"').enumerate() {
            if index % 2 == 1 {
                words.insert(part.to_owned());
            }
        }
        let field = line.trim_start().strip_prefix("pub ").and_then(|rest| rest.split_once(": "));
        words.extend(field.map(|(name, _)| name.to_owned()));
        words.extend(field.filter(|_| has_camel_case).map(|(name, _)| camel_case(name)));
        words.extend(line.split(|c| !is_of_name(c)).filter(|word| is_distinct(word)).map(str::to_owned));
    }
    words
}

fn camel_case(field: &str) -> String {
    let capital = |word: &str| word[..1].to_uppercase() + &word[1..];
    let mut words = field.split('_');
    words.next().unwrap_or_default().to_owned() + &words.map(capital).collect::<String>()
}

fn is_distinct(word: &str) -> bool {
    let is_port = word.len() == 4 && word.bytes().all(|byte| byte.is_ascii_digit());
    is_port || word.contains("holdfast.dev") || ["HOLDFAST_", "--"].iter().any(|prefix| word.starts_with(prefix))
}
