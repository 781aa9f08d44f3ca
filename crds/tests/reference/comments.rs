//! The keys of a YAML file with their comments, which YAML libraries drop.

#[derive(Debug, PartialEq)]
pub struct Key {
    /// Such as `image.tag`, or `storageClasses[].name` in a list.
    pub path: String,
    /// The lines directly above the key.
    pub comment: Vec<String>,
}

/// Reads a file with one key per line, without anchors and multi-line texts.
pub fn keys(text: &str) -> Vec<Key> {
    let mut keys = Vec::new();
    // The keys around the current line, each with its indentation.
    let mut parents: Vec<(usize, String)> = Vec::new();
    let mut comment = Vec::new();
    for line in text.lines() {
        let mut content = line.trim_start();
        let mut indentation = line.len() - content.len();
        if content.is_empty() {
            comment.clear();
        } else if let Some(text) = content.strip_prefix('#') {
            comment.push(text.trim_prefix(' ').to_owned());
        } else {
            let entry = content.strip_prefix("- ");
            if let Some(entry) = entry {
                content = entry;
                indentation += 2;
            }
            parents.retain(|(of, _)| *of < indentation);
            if let Some((_, list)) = parents.last_mut().filter(|(_, list)| entry.is_some() && !list.ends_with("[]")) {
                *list += "[]";
            }
            if let Some((name, _)) = content.split_once(':') {
                let parent = parents.last().map(|(_, path)| format!("{path}.")).unwrap_or_default();
                let path = parent + name;
                parents.push((indentation, path.clone()));
                keys.push(Key { path, comment: std::mem::take(&mut comment) });
            }
        }
    }
    keys
}

#[test]
fn keys_have_the_comments_above_them() {
    let text = "
# Not about a key.

# The image.
# It has two lines.
image:
  tag: \"a:b\"
classes:
  # The name.
  - name: x
    size: 1
  - name: y
last: []
";
    let found = keys(text);
    let found: Vec<(&str, String)> = found.iter().map(|key| (&*key.path, key.comment.join("|"))).collect();
    let expected = [
        ("image", "The image.|It has two lines."),
        ("image.tag", ""),
        ("classes", ""),
        ("classes[].name", "The name."),
        ("classes[].size", ""),
        ("classes[].name", ""),
        ("last", ""),
    ];
    assert_eq!(found, expected.map(|(path, comment)| (path, comment.to_owned())));
}
