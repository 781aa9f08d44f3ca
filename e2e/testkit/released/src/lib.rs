//! The public names of released versions: everything that users and programs may have written into scripts, manifests,
//! dashboards and code. `README.md` beside this crate describes the lists.
//!
//! Each crate that defines public names has a test that passes them to [`assert_kept`]. The pages that list
//! today's names for users are kept up to date by [`reference`](mod@reference).

#![forbid(unsafe_code)]

mod command_line;
mod json;
mod names;
pub mod reference;

use std::fs;
use std::path::{Path, PathBuf};

pub use command_line::command_line;
pub use json::JsonShape;
pub use names::Names;

/// With this variable set to a version, [`assert_kept`] writes the list of that version instead.
const WRITE: &str = "HOLDFAST_RELEASE";

/// Compares today's names with the list of this kind of each released version. Additions are allowed.
///
/// # Panics
/// If a released name is missing or has changed. The message lists all such names.
pub fn assert_kept(kind: &str, today: &Names) {
    if write_if_requested(kind, today) {
        return;
    }
    let lists = lists(kind);
    assert!(!lists.is_empty(), "no release has a list {kind}.txt");
    let mut violations = Vec::new();
    for (version, released) in lists {
        violations.extend(released.violations(today).into_iter().map(|violation| format!("{version}: {violation}")));
    }
    assert!(
        violations.is_empty(),
        "public names of released versions must go on working; restore them, for example as hidden aliases:\n{}",
        violations.join("\n")
    );
}

/// Writes the list of a release if `HOLDFAST_RELEASE` names one, and returns whether it does.
pub fn write_if_requested(kind: &str, names: &Names) -> bool {
    let Some(version) = std::env::var_os(WRITE) else { return false };
    let directory = root().join(version);
    fs::create_dir_all(&directory).expect("the directory of the release can be created");
    fs::write(directory.join(kind).with_extension("txt"), names.text()).expect("the list can be written");
    true
}

/// The lists of this kind, each with the name of its release.
pub fn lists(kind: &str) -> Vec<(String, Names)> {
    let entries = fs::read_dir(root()).expect("the directory of this crate is readable");
    let mut versions: Vec<PathBuf> = entries.map(|entry| entry.expect("it is readable").path()).collect();
    versions.sort();
    let list = |version: PathBuf| {
        let text = fs::read_to_string(version.join(kind).with_extension("txt")).ok()?;
        Some((version.file_name()?.to_string_lossy().into_owned(), Names::parse(&text)))
    };
    versions.into_iter().filter_map(list).collect()
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}
