//! The parts of an item that a request asks for.

use crate::path::Step;
use crate::{Invalid, Item, Path, Value};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Projection {
    /// They are sorted, and apart from each other.
    pub(crate) paths: Vec<Path>,
}

impl Projection {
    /// Fails if two paths overlap or conflict.
    pub fn new(mut paths: Vec<Path>) -> Result<Self, Invalid> {
        paths.sort_unstable();
        paths.windows(2).try_for_each(|pair| pair[0].check_apart(&pair[1]))?;
        Ok(Self { paths })
    }

    /// The attributes in which the paths begin.
    pub fn attributes(&self) -> impl Iterator<Item = &str> {
        self.paths.iter().map(|path| path.attribute.as_str())
    }

    /// Drops everything else from the item.
    pub fn apply(&self, mut item: Item) -> Item {
        item.retain(|name, value| {
            let start = self.paths.partition_point(|path| path.attribute < *name);
            let end = self.paths.partition_point(|path| path.attribute <= *name);
            start < end && prune(value, &self.paths[start..end], 0)
        });
        item
    }
}

/// Reduces the value that all `paths` reach after `depth` steps. Returns whether anything is left.
fn prune(value: &mut Value, paths: &[Path], depth: usize) -> bool {
    if paths[0].steps.len() == depth {
        return true;
    }
    let mut members = Item::new();
    let mut elements = Vec::new();
    for group in paths.chunk_by(|left, right| left.steps[depth] == right.steps[depth]) {
        let step = &group[0].steps[depth];
        if let Some(child) = step.get_mut(value)
            && prune(child, group, depth + 1)
        {
            let child = std::mem::replace(child, Value::Null);
            match step {
                Step::Member(name) => members.extend([(name.clone(), child)]),
                Step::Element(_) => elements.push(child),
            }
        }
    }
    *value = if members.is_empty() { Value::List(elements) } else { Value::Map(members) };
    value.length() != Some(0)
}
