//! Checks that the files of a crate do not import each other in circles, so that each can be understood after the files
//! that it uses.
//!
//! A module and the files below it may refer to each other, because an `impl` can be split over them. So a circle is
//! allowed if it goes through a module that contains all others of the circle.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Result;

use crate::source::{self, Kind, SourceFile, Token};
use crate::workspace::Workspace;

/// Names from the root of the crate.
type ModulePath = Vec<String>;

pub fn check(workspace: &Workspace) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for (name, roots) in &workspace.roots {
        for root in roots {
            let files = source::production_files(root)?;
            let graph = Graph::of(&files);
            for circle in graph.circles(&(0..files.len()).collect()) {
                let shown = |file: usize| shown(&files[file].path, &workspace.root);
                let lines: Vec<String> = graph.describe(&circle, &shown);
                violations.push(format!("{name}: files import each other in a circle:\n  {}", lines.join("\n  ")));
            }
        }
    }
    Ok(violations)
}

fn shown(path: &Path, root: &Path) -> String {
    path.trim_prefix(root).display().to_string()
}

/// Which file uses which names of which other file.
struct Graph {
    modules: Vec<ModulePath>,
    uses: BTreeMap<usize, BTreeMap<usize, BTreeSet<String>>>,
}

impl Graph {
    fn of(files: &[SourceFile]) -> Graph {
        let mut names = ModuleNames::default();
        let parsed: Vec<Vec<Reference>> = files.iter().map(references).collect();
        for (index, file) in files.iter().enumerate() {
            names.modules.insert(file.module.clone(), index);
        }
        for (index, references) in parsed.iter().enumerate() {
            for reference in references {
                names.modules.entry(reference.scope.clone()).or_insert(index);
                if reference.is_import {
                    let key = (reference.scope.clone(), reference.name.clone());
                    names.imports.insert(key, reference.path.clone());
                }
            }
        }
        let mut uses: BTreeMap<usize, BTreeMap<usize, BTreeSet<String>>> = BTreeMap::new();
        for (index, references) in parsed.iter().enumerate() {
            for reference in references {
                let (target, name) = names.resolve(&reference.path, 0);
                if target != index {
                    uses.entry(index).or_default().entry(target).or_default().insert(name);
                }
            }
        }
        Graph { modules: files.iter().map(|file| file.module.clone()).collect(), uses }
    }

    /// The circles among these files. A circle of several directories is one circle between the directories, followed
    /// by those within each of them.
    fn circles(&self, among: &BTreeSet<usize>) -> Vec<Circle> {
        let reached: BTreeMap<usize, BTreeSet<usize>> =
            among.iter().map(|file| (*file, self.reachable(*file, among))).collect();
        let mut grouped: BTreeSet<usize> = BTreeSet::new();
        let mut circles = Vec::new();
        for file in among {
            let mut files: BTreeSet<usize> =
                reached[file].iter().copied().filter(|other| reached[other].contains(file)).collect();
            if files.len() < 2 || grouped.contains(file) {
                continue;
            }
            grouped.extend(&files);
            let parts = self.parts(&files);
            if let Some(head) = parts.get(&None).and_then(BTreeSet::first) {
                files.remove(head);
                circles.extend(self.circles(&files));
                continue;
            }
            let inner: Vec<Circle> = parts.values().flat_map(|part| self.circles(part)).collect();
            circles.push(Circle { parts: parts.into_values().collect() });
            circles.extend(inner);
        }
        circles
    }

    /// Groups files by the next name in their path after that of the module that contains all of them. That module
    /// itself has no such name.
    fn parts(&self, files: &BTreeSet<usize>) -> BTreeMap<Option<&String>, BTreeSet<usize>> {
        let mut common: &[String] = files.first().map_or(&[], |file| &self.modules[*file]);
        while !files.iter().all(|file| self.modules[*file].starts_with(common)) {
            common = &common[..common.len() - 1];
        }
        let mut parts: BTreeMap<Option<&String>, BTreeSet<usize>> = BTreeMap::new();
        for file in files {
            parts.entry(self.modules[*file].get(common.len())).or_default().insert(*file);
        }
        parts
    }

    /// The files that this one uses directly or indirectly, which include itself if it is part of a circle.
    fn reachable(&self, from: usize, among: &BTreeSet<usize>) -> BTreeSet<usize> {
        let mut reached = BTreeSet::new();
        let mut pending = vec![from];
        while let Some(file) = pending.pop() {
            for next in self.uses.get(&file).into_iter().flat_map(BTreeMap::keys) {
                if among.contains(next) && reached.insert(*next) {
                    pending.push(*next);
                }
            }
        }
        reached
    }

    /// One line for each use between the parts of a circle.
    fn describe(&self, circle: &Circle, shown: &dyn Fn(usize) -> String) -> Vec<String> {
        let part_of = |file: usize| circle.parts.iter().position(|part| part.contains(&file));
        let mut lines = Vec::new();
        for file in circle.parts.iter().flatten() {
            for (target, names) in self.uses.get(file).into_iter().flatten() {
                if part_of(*target).is_some_and(|part| Some(part) != part_of(*file)) {
                    let names: Vec<&str> = names.iter().map(String::as_str).collect();
                    lines.push(format!("{} uses {}: {}", shown(*file), shown(*target), names.join(", ")));
                }
            }
        }
        lines
    }
}

/// Modules that import each other, each with the files below it that are involved.
struct Circle {
    parts: Vec<BTreeSet<usize>>,
}

#[derive(Default)]
struct ModuleNames {
    /// The file of each module. Modules with a body are part of the file that contains them.
    modules: BTreeMap<ModulePath, usize>,
    /// The path that a module imports under a name.
    imports: BTreeMap<(ModulePath, String), ModulePath>,
}

/// Longer chains of imports do not occur; the limit ends a chain that leads back to itself.
const IMPORTS_MAX: usize = 8;

impl ModuleNames {
    /// The file that defines a name, and the name. Imports are followed to their definition.
    fn resolve(&self, path: &[String], imports: usize) -> (usize, String) {
        let mut length = path.len();
        while !self.modules.contains_key(&path[..length]) {
            length -= 1;
        }
        let (module, rest) = path.split_at(length);
        let Some(name) = rest.first() else {
            return (self.modules[module], module.last().cloned().unwrap_or_else(|| "crate".to_owned()));
        };
        match self.imports.get(&(module.to_vec(), name.clone())) {
            Some(target) if imports < IMPORTS_MAX => self.resolve(&[&target[..], &rest[1..]].concat(), imports + 1),
            _ => (self.modules[module], name.clone()),
        }
    }
}

/// A path in the code, from the root of the crate. A path that begins with another crate counts as one of the module that
/// contains it, where it names nothing.
struct Reference {
    scope: ModulePath,
    path: ModulePath,
    /// The name that an import defines.
    name: String,
    is_import: bool,
}

fn references(file: &SourceFile) -> Vec<Reference> {
    let tokens = &file.tokens;
    let word = |index: usize| match tokens.get(index).map(|token| &token.kind) {
        Some(Kind::Word(word)) => Some(word.as_str()),
        _ => None,
    };
    let mut references = Vec::new();
    let mut scope = file.module.clone();
    // Modules with a body that contain the current token, each with the number of brackets around it.
    let (mut depth, mut bodies) = (0, Vec::new());
    let mut index = 0;
    while index < tokens.len() {
        match &tokens[index].kind {
            Kind::Open(bracket) => {
                if *bracket == '{' && index >= 2 && word(index - 2) == Some("mod") {
                    scope.extend(word(index - 1).map(str::to_owned));
                    bodies.push(depth);
                }
                depth += 1;
            }
            Kind::Close(_) => {
                depth -= 1;
                if bodies.last() == Some(&depth) {
                    bodies.pop();
                    scope.pop();
                }
            }
            Kind::Word(_) if tokens.get(index + 1).is_some_and(|next| next.kind == Kind::PathSeparator) => {
                let is_import = index >= 1 && word(index - 1) == Some("use");
                let mut paths = Vec::new();
                index = read_path(tokens, index, &[], &mut paths);
                references.extend(paths.into_iter().map(|(path, name)| {
                    let path = from_root(&scope, &path);
                    Reference { scope: scope.clone(), path, name, is_import }
                }));
                continue;
            }
            _ => {}
        }
        index += 1;
    }
    references
}

/// Reads a path, with all branches if it has braces, and returns the index of the token behind it. Each path comes with
/// the name that it has after an import.
fn read_path(tokens: &[Token], start: usize, before: &[String], paths: &mut Vec<(Vec<String>, String)>) -> usize {
    let kind = |index: usize| tokens.get(index).map(|token| &token.kind);
    let mut path = before.to_vec();
    let mut index = start;
    loop {
        match kind(index) {
            Some(Kind::Word(word)) => {
                // `a::{self}` is `a`.
                if word != "self" || path.is_empty() {
                    path.push(word.clone());
                }
                index += 1;
                if kind(index) == Some(&Kind::PathSeparator) {
                    index += 1;
                    continue;
                }
            }
            Some(Kind::Open('{')) => {
                index += 1;
                while !matches!(kind(index), Some(Kind::Close(_)) | None) {
                    index = read_path(tokens, index, &path, paths);
                    if kind(index) == Some(&Kind::Sign(',')) {
                        index += 1;
                    }
                }
                return index + 1;
            }
            // `*` imports everything; any other sign, such as the `<` of type arguments, ends the path.
            Some(Kind::Sign('*')) => {
                path.push("*".to_owned());
                index += 1;
            }
            _ => {}
        }
        break;
    }
    let mut name = path.last().cloned().unwrap_or_default();
    if kind(index) == Some(&Kind::Word("as".to_owned()))
        && let Some(Kind::Word(alias)) = kind(index + 1)
    {
        name = alias.clone();
        index += 2;
    }
    paths.push((path, name));
    index.max(start + 1)
}

/// Resolves `crate`, `self` and `super` at the beginning of a path. Any other path begins in the module that contains it.
fn from_root(scope: &[String], path: &[String]) -> ModulePath {
    let mut module = scope.to_vec();
    let mut rest = path;
    while let Some((first, more)) = rest.split_first() {
        match first.as_str() {
            "crate" => module.clear(),
            "super" => drop(module.pop()),
            "self" => {}
            _ => break,
        }
        rest = more;
    }
    module.extend_from_slice(rest);
    module
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    /// Files as `module: code`, and the circles among them.
    fn circles(files: &[(&str, &str)]) -> Vec<String> {
        let file = |(module, text): &(&str, &str)| SourceFile {
            path: PathBuf::from(module),
            module: module.split("::").filter(|name| !name.is_empty()).map(str::to_owned).collect(),
            tokens: source::production_tokens(text).unwrap(),
        };
        let files: Vec<SourceFile> = files.iter().map(file).collect();
        let graph = Graph::of(&files);
        let shown = |file: usize| files[file].module.join("::");
        let circles = graph.circles(&(0..files.len()).collect());
        circles.iter().flat_map(|circle| graph.describe(circle, &shown)).collect()
    }

    #[test]
    fn two_files_that_import_each_other_are_a_circle() {
        let found = circles(&[
            ("", "mod a; mod b; mod c; use crate::a::A;"),
            ("a", "use crate::{b::{self, B}, c}; fn f() { b::g(); }"),
            ("b", "fn g() { assert!(super::a::is(1)); }"),
            ("c", "use std::fs;"),
        ]);
        assert_eq!(found, ["a uses b: B, b, g", "b uses a: is"]);
    }

    #[test]
    fn a_module_and_the_files_below_it_may_use_each_other() {
        let parent = ("x", "mod a; mod b; use self::a::A; fn f() { b::g(); }");
        assert_eq!(circles(&[parent, ("x::a", "use super::b::B; use super::X;"), ("x::b", "use super::X;")]), [""; 0]);
        let found = circles(&[parent, ("x::a", "use super::b::B;"), ("x::b", "use crate::x::a::A;")]);
        assert_eq!(found, ["x::a uses x::b: B", "x::b uses x::a: A"]);
    }

    #[test]
    fn a_circle_through_another_module_is_found_in_a_family_too() {
        let found =
            circles(&[("x", "mod a; use crate::y::Y;"), ("x::a", "use super::X;"), ("y", "use crate::x::a::A;")]);
        assert_eq!(found, ["x uses y: Y", "y uses x::a: A"]);
    }

    #[test]
    fn circles_within_a_part_of_a_circle_are_found_too() {
        let found = circles(&[
            ("x::a", "use super::b::B; use crate::y::Y;"),
            ("x::b", "use super::a::A;"),
            ("y", "use crate::x::a::A;"),
        ]);
        assert_eq!(found, ["x::a uses y: Y", "y uses x::a: A", "x::a uses x::b: B", "x::b uses x::a: A"]);
    }

    #[test]
    fn imports_are_followed_to_the_definition() {
        let root = ("", "mod a; mod b; pub use a::A; pub use b::B as C;");
        let found = circles(&[root, ("a", "use crate::C;"), ("b", "type T = crate::A;")]);
        assert_eq!(found, ["a uses b: B", "b uses a: A"]);
    }

    #[test]
    fn modules_with_a_body_belong_to_their_file() {
        let found = circles(&[
            ("a", "mod inner { use super::X; fn f() { super::super::b::f(); } }"),
            ("b", "use crate::a::inner::g;"),
        ]);
        assert_eq!(found, ["a uses b: f", "b uses a: g"]);
    }
}
