//! Checks that members inherit version, edition, license, lints and all dependencies from the workspace, so that one
//! file lists what the project is built from.

use std::fs;

use anyhow::{Context, Result};
use toml::{Table, Value};

use crate::workspace::Workspace;

/// Keys of `[package]` that every member must inherit from the workspace.
const INHERITED: [&str; 5] = ["version", "edition", "rust-version", "license", "publish"];
/// Keys that a member may use in an inherited dependency.
const DEPENDENCY_KEYS: [&str; 4] = ["workspace", "features", "default-features", "optional"];
/// These only turn on features, mostly of libraries that no other member names.
const WITH_OWN_VERSIONS: [&str; 2] = ["holdfast-features", "holdfast-pure-features"];

pub fn check(workspace: &Workspace) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for (name, path) in &workspace.manifests {
        let text = fs::read_to_string(path).with_context(|| path.display().to_string())?;
        let mut manifest = text.parse::<Table>().with_context(|| path.display().to_string())?;
        if WITH_OWN_VERSIONS.contains(&name.as_str()) {
            manifest.retain(|section, _| !section.ends_with("dependencies"));
        }
        violations.extend(check_member(&manifest).into_iter().map(|violation| format!("{name}: {violation}")));
    }
    Ok(violations)
}

fn check_member(manifest: &Table) -> Vec<String> {
    let mut violations = Vec::new();
    let package = manifest.get("package").and_then(Value::as_table);
    for key in INHERITED {
        if !package.is_some_and(|package| is_inherited(package.get(key))) {
            violations.push(format!("package.{key} is not inherited from the workspace"));
        }
    }
    let description = package.and_then(|package| package.get("description")).and_then(Value::as_str);
    if description.is_none_or(str::is_empty) {
        violations.push("package.description is missing".to_owned());
    }
    if !is_inherited(manifest.get("lints")) {
        violations.push("lints are not inherited from the workspace".to_owned());
    }
    check_dependencies(manifest, &mut violations);
    for target in manifest.get("target").and_then(Value::as_table).into_iter().flat_map(Table::values) {
        if let Some(target) = target.as_table() {
            check_dependencies(target, &mut violations);
        }
    }
    violations
}

fn check_dependencies(of: &Table, violations: &mut Vec<String>) {
    for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
        for (name, dependency) in of.get(section).and_then(Value::as_table).into_iter().flatten() {
            if !is_inherited(Some(dependency)) {
                violations.push(format!("{section}.{name} is not inherited from the workspace"));
            }
            for key in dependency.as_table().into_iter().flat_map(Table::keys) {
                if !DEPENDENCY_KEYS.contains(&key.as_str()) {
                    violations.push(format!("{section}.{name}.{key} belongs in the workspace manifest"));
                }
            }
        }
    }
}

fn is_inherited(value: Option<&Value>) -> bool {
    value.and_then(|value| value.get("workspace")).and_then(Value::as_bool) == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"
        [package]
        name = "x"
        description = "An example"
        version.workspace = true
        edition.workspace = true
        rust-version.workspace = true
        license.workspace = true
        publish.workspace = true
        [lints]
        workspace = true
        [dependencies]
        bytes.workspace = true
        tokio = { workspace = true, features = ["rt"] }
    "#;

    fn violations(text: &str) -> Vec<String> {
        check_member(&text.parse().unwrap())
    }

    #[test]
    fn a_member_that_inherits_everything_passes() {
        assert_eq!(violations(GOOD), Vec::<String>::new());
    }

    #[test]
    fn a_version_in_a_member_is_a_violation() {
        let expected = ["dev-dependencies.regex is not inherited from the workspace"];
        assert_eq!(violations(&format!("{GOOD}\n[dev-dependencies]\nregex = \"1\"")), expected);
        let expected = [
            "dependencies.regex is not inherited from the workspace",
            "dependencies.regex.git belongs in the workspace manifest",
        ];
        assert_eq!(
            violations(&format!("{GOOD}\n[target.'cfg(unix)'.dependencies]\nregex = {{ git = \"x\" }}")),
            expected
        );
    }

    #[test]
    fn what_is_not_inherited_is_named() {
        assert_eq!(
            violations(&GOOD.replace("license.workspace = true", "license = \"MIT\"")),
            ["package.license is not inherited from the workspace"]
        );
        assert_eq!(
            violations(&GOOD.replace("[lints]\n        workspace = true", "")),
            ["lints are not inherited from the workspace"]
        );
        assert_eq!(violations(&GOOD.replace("description = \"An example\"", "")), ["package.description is missing"]);
    }
}
