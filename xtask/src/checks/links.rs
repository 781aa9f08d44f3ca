//! Checks that relative links in Markdown pages are valid: their target is a file or directory, and their fragment is a
//! heading of that page. Links to other sites are not checked.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::workspace::Workspace;

pub fn check(workspace: &Workspace) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for page in &workspace.files(&workspace.root, "md")? {
        let text = fs::read_to_string(page).with_context(|| page.display().to_string())?;
        let shown = page.trim_prefix(&workspace.root).display();
        for (line, target) in links(&text) {
            if let Some(reason) = obstacle(page, target) {
                violations.push(format!("{shown}:{line}: link {target}: {reason}"));
            }
        }
    }
    Ok(violations)
}

/// Returns the targets of inline links `[text](target)` with their line numbers, counted from 1. Code blocks and code
/// spans are skipped.
pub fn links(text: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let mut in_code = false;
    for (number, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        }
        if in_code {
            continue;
        }
        for outside in line.split('`').step_by(2) {
            found.extend(outside.split("](").skip(1).filter_map(|rest| Some((number + 1, rest.split_once(')')?.0))));
        }
    }
    found
}

pub fn is_external(target: &str) -> bool {
    target.contains("://") || target.starts_with("mailto:")
}

/// Returns why a link on `page` is invalid, or `None` if it is valid or points to another site.
pub fn obstacle(page: &Path, target: &str) -> Option<String> {
    if is_external(target) {
        return None;
    }
    let (file, fragment) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.to_owned() } else { page.parent()?.join(file) };
    if !path.exists() {
        return Some("no such file".to_owned());
    }
    if fragment.is_empty() || path.extension().is_none_or(|extension| extension != "md") {
        return None;
    }
    match fs::read_to_string(&path) {
        Ok(text) if anchors(&text).any(|anchor| anchor == fragment) => None,
        Ok(_) => Some("no such heading".to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

/// The fragments of all headings: lower case, with hyphens for blanks and without other punctuation.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    text.lines().filter(|line| line.starts_with('#')).map(|line| {
        let heading = line.trim_start_matches('#').trim().to_lowercase();
        heading
            .chars()
            .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'))
            .map(|c| if c == ' ' { '-' } else { c })
            .collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_found_outside_code() {
        let text = "see [a](a.md) and [b](b/c.md#d)\n```\n[no](x.md)\n```\n`[no](y.md)` but [z](../z)\n";
        assert_eq!(links(text), [(1, "a.md"), (1, "b/c.md#d"), (5, "../z")]);
    }

    #[test]
    fn headings_become_anchors() {
        let found: Vec<String> = anchors("# The parts\ntext\n## 3.1 Who knows whom?\n").collect();
        assert_eq!(found, ["the-parts", "31-who-knows-whom"]);
    }

    #[test]
    fn a_link_must_point_to_an_existing_file_and_heading() {
        let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
        let page = manifest.join("page.md");
        assert_eq!(obstacle(&page, "https://example.org/x"), None);
        assert_eq!(obstacle(&page, "src/main.rs"), None);
        assert_eq!(obstacle(&page, "src"), None);
        assert_eq!(obstacle(&page, "src/absent.rs"), Some("no such file".to_owned()));
    }
}
