//! Checks that functions and files are short enough to be read at once. Generated files may have any size, and so may
//! a function with `#[allow(clippy::too_many_lines, reason = "…")]`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::source::{self, Kind, Token};
use crate::workspace::Workspace;

/// From the line with `fn` to the closing brace. Tests are not checked.
const FUNCTION_LINES_MAX: usize = 80;
const FILE_LINES_MAX: usize = 700;
/// Files that may be longer because they are tables, each with the reason.
const TABLES: [(&str, &str); 1] = [("base/reasons/src/table.rs", "one entry for each reason code")];

pub fn check(workspace: &Workspace) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    let shown = |path: &Path| path.trim_prefix(&workspace.root).display().to_string();
    for path in workspace.files(&workspace.root, "rs")? {
        let name = shown(&path);
        if Workspace::is_generated(&path) || TABLES.iter().any(|(table, _)| *table == name) {
            continue;
        }
        let text = fs::read_to_string(&path).with_context(|| name.clone())?;
        let lines = text.lines().count();
        if lines > FILE_LINES_MAX {
            violations.push(format!("{name} has {lines} lines: {FILE_LINES_MAX} are allowed"));
        }
    }
    let mut seen = BTreeSet::new();
    for root in workspace.roots.values().flatten() {
        for file in source::production_files(root)? {
            if seen.insert(file.path.clone()) {
                violations.extend(long_functions(&shown(&file.path), &file.tokens));
            }
        }
    }
    Ok(violations)
}

fn long_functions(file: &str, tokens: &[Token]) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, window) in tokens.windows(2).enumerate() {
        // A type such as `fn(u64) -> u64` has no name.
        let [Kind::Word(keyword), Kind::Word(name)] = [&window[0].kind, &window[1].kind] else { continue };
        if keyword != "fn" {
            continue;
        }
        let Some(end) = end_of_function(&tokens[index..]) else { continue };
        let lines = end - window[0].line + 1;
        if lines > FUNCTION_LINES_MAX && !has_exception(&tokens[..index]) {
            let line = window[0].line;
            violations.push(format!("{file}:{line}: {name} has {lines} lines: {FUNCTION_LINES_MAX} are allowed"));
        }
    }
    violations
}

/// Whether the tokens before `fn` end with attributes that allow a long function, and give a reason.
fn has_exception(before: &[Token]) -> bool {
    let is_of_head = |token: &&Token| !matches!(token.kind, Kind::Open('{') | Kind::Close('}') | Kind::Sign(';'));
    let head: Vec<&Token> = before.iter().rev().take_while(is_of_head).collect();
    let has_word = |word: &str| head.iter().any(|token| token.kind == Kind::Word(word.to_owned()));
    has_word("too_many_lines") && has_word("reason")
}

/// The line of the closing brace of the function that the tokens begin with, or `None` if it has no body.
fn end_of_function(tokens: &[Token]) -> Option<usize> {
    let mut depth = 0;
    let mut is_in_body = false;
    for token in tokens {
        match token.kind {
            Kind::Open(bracket) => {
                is_in_body |= depth == 0 && bracket == '{';
                depth += 1;
            }
            Kind::Close(_) => {
                depth -= 1;
                if depth == 0 && is_in_body {
                    return Some(token.line);
                }
            }
            Kind::Sign(';') if depth == 0 => return None,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(text: &str) -> Vec<String> {
        long_functions("x.rs", &source::production_tokens(text).unwrap())
    }

    #[test]
    fn the_lines_of_a_function_are_counted_with_its_signature() {
        let function =
            |lines: usize| format!("struct X;\nimpl X {{\nfn f(&self, g: fn(u8)) {{{}}}\n}}\n", "\n".repeat(lines - 1));
        assert_eq!(violations(&function(80)), Vec::<String>::new());
        assert_eq!(violations(&function(81)), ["x.rs:3: f has 81 lines: 80 are allowed"]);
    }

    #[test]
    fn an_exception_needs_a_reason_and_holds_for_one_function() {
        let functions = format!("pub fn f() {{{0}}} fn g() {{{0}}}", "\n".repeat(80));
        let with_reason = violations(&format!("#[allow(clippy::too_many_lines, reason = \"a table\")] {functions}"));
        assert_eq!(with_reason, ["x.rs:81: g has 81 lines: 80 are allowed"]);
        assert_eq!(violations(&format!("#[allow(clippy::too_many_lines)] {functions}")).len(), 2);
    }

    #[test]
    fn a_declaration_without_body_has_no_size() {
        let text = format!("trait T {{\nfn f() -> [u8; 2];\nfn g();\n{}}}\n", "\n".repeat(100));
        assert_eq!(violations(&text), Vec::<String>::new());
    }
}
