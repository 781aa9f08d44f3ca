//! The workspace as described by `cargo metadata`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::cargo;

pub struct Workspace {
    pub root: PathBuf,
    /// Cargo's target directory.
    pub target: PathBuf,
    /// Directory of third-party programs that were built for the tests. All copies of the repository share it.
    pub cache: PathBuf,
    pub crates: Crates,
    /// Manifests of the members, by name.
    pub manifests: BTreeMap<String, PathBuf>,
    /// Root files of the libraries and programs of the members, such as `src/lib.rs`, by name.
    pub roots: BTreeMap<String, Vec<PathBuf>>,
}

/// Hidden directories with files of the project.
const HIDDEN: [&str; 4] = [".cargo", ".ci", ".config", ".github"];

/// The dependencies between crates. A name stands for all versions of a crate.
#[derive(Default)]
pub struct Crates {
    /// Normal dependencies of members and of their dependencies, which become part of the programs.
    pub normal: BTreeMap<String, BTreeSet<String>>,
    /// Build dependencies of members.
    pub build: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
    workspace_members: BTreeSet<String>,
    resolve: Resolve,
    workspace_root: PathBuf,
    target_directory: PathBuf,
}

#[derive(Deserialize)]
struct Package {
    id: String,
    name: String,
    manifest_path: PathBuf,
    targets: Vec<Target>,
}

#[derive(Deserialize)]
struct Target {
    kind: Vec<String>,
    src_path: PathBuf,
}

#[derive(Deserialize)]
struct Resolve {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: String,
    deps: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    pkg: String,
    dep_kinds: Vec<DependencyKind>,
}

#[derive(Deserialize)]
struct DependencyKind {
    /// Absent for a normal dependency, else `build` or `dev`.
    kind: Option<String>,
}

impl Workspace {
    pub fn load() -> Result<Workspace> {
        let output = cargo::command()
            .args(["metadata", "--format-version", "1", "--locked"])
            .stdin(Stdio::null())
            .stderr(Stdio::inherit())
            .output()
            .context("cannot start cargo metadata")?;
        ensure!(output.status.success(), "cargo metadata: {}", output.status);
        let metadata: Metadata = serde_json::from_slice(&output.stdout).context("cargo metadata")?;
        let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
        let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache")));
        let cache = cache.context("neither XDG_CACHE_HOME nor HOME is set")?;
        Ok(Workspace::from_metadata(metadata, &cache))
    }

    /// Whether the file is generated from other files of the workspace.
    pub fn is_generated(path: &Path) -> bool {
        path.components().any(|part| part.as_os_str() == "generated")
    }

    /// The packages in or below a directory, or else the one that contains the path.
    pub fn packages_at(&self, relative_path: &str) -> Vec<&str> {
        let path = self.root.join(relative_path);
        let below = self.manifests.iter().filter(|(_, manifest)| manifest.starts_with(&path));
        let mut packages: Vec<&str> = below.map(|(package, _)| package.as_str()).collect();
        if packages.is_empty() {
            let package_in =
                |directory| self.manifests.iter().find(|(_, manifest)| manifest.parent() == Some(directory));
            packages.extend(path.ancestors().find_map(package_in).map(|(package, _)| package.as_str()));
        }
        packages
    }

    /// Returns all files with this extension below `directory`, sorted; an empty one stands for files without extension.
    /// Cargo's target directory and unknown hidden directories are left out.
    pub fn files(&self, directory: &Path, extension: &str) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        let mut pending = vec![directory.to_owned()];
        while let Some(current) = pending.pop() {
            for entry in fs::read_dir(&current).with_context(|| current.display().to_string())? {
                let entry = entry?;
                let path = entry.path();
                let name = entry.file_name();
                let hidden = name.to_string_lossy().starts_with('.') && !HIDDEN.iter().any(|known| name == *known);
                if entry.file_type()?.is_dir() {
                    if !hidden && name != "target" && path != self.target {
                        pending.push(path);
                    }
                } else if path.extension().unwrap_or_default() == extension {
                    files.push(path);
                }
            }
        }
        files.sort();
        Ok(files)
    }

    fn from_metadata(metadata: Metadata, cache: &Path) -> Workspace {
        let names: BTreeMap<&str, &str> = metadata.packages.iter().map(|p| (p.id.as_str(), p.name.as_str())).collect();
        let mut crates = Crates::default();
        for node in &metadata.resolve.nodes {
            let name = names[node.id.as_str()].to_owned();
            let of_kind = |kind: Option<&str>| -> BTreeSet<String> {
                let is_of_kind = |d: &&Dependency| d.dep_kinds.iter().any(|k| k.kind.as_deref() == kind);
                node.deps.iter().filter(is_of_kind).map(|d| names[d.pkg.as_str()].to_owned()).collect()
            };
            if metadata.workspace_members.contains(&node.id) {
                crates.build.insert(name.clone(), of_kind(Some("build")));
            }
            crates.normal.entry(name).or_default().extend(of_kind(None));
        }
        let members: Vec<&Package> =
            metadata.packages.iter().filter(|package| metadata.workspace_members.contains(&package.id)).collect();
        let is_production = |target: &&Target| target.kind.iter().any(|kind| kind == "lib" || kind == "bin");
        let roots = |package: &Package| {
            package.targets.iter().filter(is_production).map(|target| target.src_path.clone()).collect()
        };
        Workspace {
            root: metadata.workspace_root,
            target: metadata.target_directory,
            cache: cache.join("holdfast-e2e"),
            crates,
            roots: members.iter().map(|package| (package.name.clone(), roots(package))).collect(),
            manifests: members.iter().map(|package| (package.name.clone(), package.manifest_path.clone())).collect(),
        }
    }
}

impl Crates {
    /// Returns the shortest chain of normal dependencies from one crate to another, including both. It passes none of
    /// `unfollowed`.
    pub fn chain(&self, from: &str, to: &str, unfollowed: &[&str]) -> Option<Vec<String>> {
        let mut queue = std::collections::VecDeque::from([vec![from.to_owned()]]);
        let mut seen = BTreeSet::from([from.to_owned()]);
        while let Some(chain) = queue.pop_front() {
            let last = chain.last().expect("a chain starts with one crate");
            if last == to {
                return Some(chain);
            }
            for next in self.normal.get(last).filter(|_| !unfollowed.contains(&last.as_str())).into_iter().flatten() {
                if seen.insert(next.clone()) {
                    let mut longer = chain.clone();
                    longer.push(next.clone());
                    queue.push_back(longer);
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const METADATA: &str = r#"{
        "packages": [
            {"id": "a 1", "name": "a", "manifest_path": "/w/a/Cargo.toml", "targets": [
                {"kind": ["bin"], "src_path": "/w/a/src/main.rs"},
                {"kind": ["test"], "src_path": "/w/a/tests/x.rs"}
            ]},
            {"id": "b 1", "name": "b", "manifest_path": "/r/b/Cargo.toml", "targets": []},
            {"id": "c 1", "name": "c", "manifest_path": "/r/c/Cargo.toml", "targets": []},
            {"id": "d 1", "name": "d", "manifest_path": "/r/d/Cargo.toml", "targets": []}
        ],
        "workspace_members": ["a 1"],
        "resolve": {"nodes": [
            {"id": "a 1", "deps": [
                {"pkg": "b 1", "dep_kinds": [{"kind": null}, {"kind": "dev"}]},
                {"pkg": "d 1", "dep_kinds": [{"kind": "dev"}]},
                {"pkg": "c 1", "dep_kinds": [{"kind": "build"}]}
            ]},
            {"id": "b 1", "deps": [{"pkg": "c 1", "dep_kinds": [{"kind": null}]}]},
            {"id": "c 1", "deps": []},
            {"id": "d 1", "deps": []}
        ]},
        "workspace_root": "/w",
        "target_directory": "/w/target"
    }"#;

    #[test]
    fn dependencies_are_distinguished_by_kind() {
        let workspace = Workspace::from_metadata(serde_json::from_str(METADATA).unwrap(), Path::new("/cache"));
        let set = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<BTreeSet<_>>();
        assert_eq!(workspace.crates.normal["a"], set(&["b"]));
        assert_eq!(workspace.crates.build["a"], set(&["c"]));
        assert_eq!(workspace.manifests["a"], PathBuf::from("/w/a/Cargo.toml"));
        assert_eq!(workspace.manifests.len(), 1);
        assert_eq!(workspace.roots["a"], [PathBuf::from("/w/a/src/main.rs")]);
    }

    #[test]
    fn a_path_has_the_packages_below_it_or_else_the_nearest_one_above() {
        let workspace = Workspace::load().unwrap();
        assert_eq!(
            workspace.packages_at("services/share/"),
            ["holdfast-share-core", "holdfast-share-pool", "holdfast-share-server"]
        );
        assert_eq!(workspace.packages_at("e2e/bench/src/deleted.rs"), ["holdfast-bench"]);
        assert_eq!(workspace.packages_at("Cargo.toml"), [""; 0]);
    }

    #[test]
    fn a_chain_follows_normal_dependencies_only() {
        let workspace = Workspace::from_metadata(serde_json::from_str(METADATA).unwrap(), Path::new("/cache"));
        assert_eq!(workspace.crates.chain("a", "c", &[]), Some(vec!["a".into(), "b".into(), "c".into()]));
        assert_eq!(workspace.crates.chain("a", "d", &[]), None);
        assert_eq!(workspace.crates.chain("a", "c", &["b"]), None);
    }
}
