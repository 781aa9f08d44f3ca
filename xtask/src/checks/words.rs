//! Checks that names, messages, comments and pages use the words of the field, so that a reader or a search finds what
//! they describe. Identifiers are split at `_` and at capitals.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::workspace::Workspace;

/// Forbidden words, each group with what to write instead.
const FORBIDDEN: [(&[&str], &str); 13] = [
    (&["look", "looks", "looked", "looking", "looker", "lookers"], "read, inspect, poll or reconcile"),
    (&["tell", "tells", "told", "telling", "teller", "tellers"], "report, notify or distinguish"),
    (&["news"], "change, event or notification"),
    (&["settle", "settles", "settled", "settling"], "process pending work, converge or apply"),
    (&["founder", "founders", "founding", "founded", "founds"], "bootstrap, or initial members"),
    (&["said"], "reported"),
    (&["mend", "mends", "mended", "mending"], "repair"),
    (&["rim", "rims"], "event loop"),
    (&["whoever"], "the client that, or any process that"),
    (&["asker", "askers"], "requester or caller"),
    (&["wanted"], "desired or requested"),
    (&["folder", "folders"], "directory"),
    (&["machine", "machines"], "node for Kubernetes, state machine, or host"),
];
/// Pairs of words in which a forbidden one has its ordinary meaning.
const ALLOWED: [[&str; 2]; 9] = [
    ["machine", "readable"],
    ["look", "up"],
    ["looks", "up"],
    ["looked", "up"],
    ["looking", "up"],
    ["state", "machine"],
    ["state", "machines"],
    ["virtual", "machine"],
    ["virtual", "machines"],
];
/// Names that cannot change, each with the reason.
const NAMES: [(&str, &str); 12] = [
    ("Founding", "reason of a condition"),
    ("FoundingMember", "message of the API"),
    ("NotAFounder", "reason code"),
    ("NotFounded", "reason of a condition"),
    ("UpdatingMachines", "reason of a condition"),
    ("folderAnnotation", "value of the Grafana chart"),
    ("founding_bytes", "field of the stored catalogue"),
    ("grafana_folder", "annotation for the sidecar of Grafana"),
    ("holdfast_volume_replicas_wanted", "metric"),
    ("pgbench_tellers", "table of pgbench"),
    ("replicasWanted", "key in the output of `--json`"),
    ("replicas_wanted", "field of the API"),
];
/// Names that cannot change but are ordinary words, so they are allowed only in quotes.
const QUOTED: [(&str, &str); 5] = [
    ("founded", "field of `cluster.json` of a development cluster"),
    ("founders", "field of the stored bootstrap record"),
    ("founding", "field of the stored catalogue"),
    ("machine", "part of the seed from which a simulated host draws"),
    ("tellers", "table of pgbench"),
];
/// Stored names that are more than one word.
const PHRASES: [(&str, &str); 3] = [
    ("-founding", "ConfigMap of a StorageCluster"),
    ("founding.json", "file in that ConfigMap"),
    ("holdfast.dev/attached-machine", "annotation of Volumes"),
];
/// Files with text that others wrote, and this list.
const EXCLUDED: [&str; 4] = [
    "charts/holdfast/templates/snapshot-controller/crds.yaml",
    "csi-driver/proto/csi.proto",
    "csi-driver/proto/pluginregistration.proto",
    "xtask/src/checks/words.rs",
];
/// Extensions of the checked files. A file without an extension is checked if it is a script.
const EXTENSIONS: [&str; 14] =
    ["", "css", "java", "js", "md", "proto", "py", "rs", "sh", "toml", "tpl", "ts", "txt", "yaml"];

pub fn check(workspace: &Workspace) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for extension in EXTENSIONS {
        for path in workspace.files(&workspace.root, extension)? {
            let name = shown(&path, &workspace.root);
            if Workspace::is_generated(&path) || EXCLUDED.contains(&name.as_str()) {
                continue;
            }
            let bytes = fs::read(&path).with_context(|| name.clone())?;
            if extension.is_empty() && !bytes.starts_with(b"#!") {
                continue;
            }
            let text = String::from_utf8(bytes).with_context(|| name.clone())?;
            violations.extend(check_text(&name).into_iter().map(|(_, found)| format!("the name {name}: {found}")));
            violations.extend(check_text(&text).into_iter().map(|(line, found)| format!("{name}:{line}: {found}")));
        }
    }
    violations.sort();
    Ok(violations)
}

fn shown(path: &Path, root: &Path) -> String {
    path.trim_prefix(root).display().to_string()
}

/// The forbidden words of a text with their line numbers, counted from 1, and what to write instead.
fn check_text(text: &str) -> Vec<(usize, String)> {
    let words: Vec<(usize, String)> = text
        .lines()
        .enumerate()
        .flat_map(|(index, line)| words(line).into_iter().map(move |word| (index + 1, word)))
        .collect();
    let is_allowed = |index: usize| {
        let word = |index: usize| words.get(index).map(|(_, word)| word.as_str());
        let is_pair = |first: Option<&str>, second: Option<&str>| {
            ALLOWED.iter().any(|[one, other]| first == Some(one) && second == Some(other))
        };
        is_pair(word(index), word(index + 1)) || (index > 0 && is_pair(word(index - 1), word(index)))
    };
    let mut found = Vec::new();
    for (index, (line, word)) in words.iter().enumerate() {
        let forbidden = FORBIDDEN.iter().find(|(words, _)| words.contains(&word.as_str()));
        if let Some((_, instead)) = forbidden
            && !is_allowed(index)
        {
            found.push((*line, format!("{word:?} is a private word: write {instead}")));
        }
    }
    found
}

/// The words of a line in lower case, without names that cannot change.
fn words(line: &str) -> Vec<String> {
    let line = PHRASES.iter().fold(line.to_owned(), |line, (phrase, _)| line.replace(phrase, " "));
    let mut words = Vec::new();
    for part in identifiers(&line).into_iter().flat_map(|identifier| identifier.split('_')) {
        let mut word = String::new();
        let mut was_lower = false;
        for letter in part.chars() {
            if letter.is_uppercase() && was_lower {
                words.push(std::mem::take(&mut word));
            }
            was_lower = !letter.is_uppercase();
            word.extend(letter.to_lowercase());
        }
        if !word.is_empty() {
            words.push(word);
        }
    }
    words
}

fn identifiers(line: &str) -> Vec<&str> {
    let has = |names: &[(&str, &str)], name: &str| names.iter().any(|(known, _)| *known == name);
    let mut identifiers = Vec::new();
    let mut start = 0;
    for name in line.split(|c: char| !c.is_alphanumeric() && c != '_') {
        let end = start + name.len();
        let (before, after) = (line[..start].chars().next_back(), line[end..].chars().next());
        let is_quoted = before == after && matches!(before, Some('"' | '`'));
        let is_fixed = has(&NAMES, name) || (is_quoted && has(&QUOTED, name));
        if !is_fixed {
            identifiers.push(name);
        }
        start = end + after.map_or(0, char::len_utf8);
    }
    identifiers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> Vec<usize> {
        check_text(text).into_iter().map(|(line, _)| line).collect()
    }

    #[test]
    fn identifiers_are_split_into_words() {
        assert_eq!(
            words("let x = NodeState::on_HTTPFrame(a2b);"),
            ["let", "x", "node", "state", "on", "httpframe", "a2b"]
        );
        assert_eq!(found("LOOK_EVERY\nlookEvery\nfn look_every()\nLookEvery\nlookup overlook"), [1, 2, 3, 4]);
    }

    #[test]
    fn ordinary_uses_are_allowed_also_across_lines() {
        assert_eq!(found("look up look_up a state\n/// machine; VirtualMachine"), [0; 0]);
        assert_eq!(found("a machine\nlook here"), [1, 2]);
    }

    #[test]
    fn names_that_cannot_change_are_allowed() {
        assert_eq!(found("v1::FoundingMember { replicas_wanted }\nFoundingStep\n"), [2]);
        assert_eq!(found("rename = \"founding\"\nthe `founding` field\nfounding\n"), [3]);
    }

    #[test]
    fn a_violation_says_what_to_write() {
        let expected = (1, "\"folder\" is a private word: write directory".to_owned());
        assert_eq!(check_text("the folder"), [expected]);
    }

    #[test]
    fn the_list_has_each_word_once() {
        let mut all: Vec<&str> = FORBIDDEN.iter().flat_map(|(words, _)| words.iter().copied()).collect();
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
    }
}
