//! [`Names`]: one list of public names.

use std::collections::{BTreeMap, BTreeSet};

/// Fact of a name that a command, an object or a message cannot do without. A later version may drop it, but not add it.
pub const REQUIRED: &str = "required";

/// Public names of one kind, each with facts that must stay true, such as its type or number.
///
/// A name is a path with `.` or blanks between its parts, such as `StorageCluster.spec.members`. As text, each name is
/// one line, `NAME: FACT FACT ...`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names(BTreeMap<String, BTreeSet<String>>);

impl Names {
    /// Adds a name with the facts in `facts`, which are separated by blanks.
    pub fn add(&mut self, name: impl Into<String>, facts: impl AsRef<str>) {
        self.0.entry(name.into()).or_default().extend(facts.as_ref().split_whitespace().map(str::to_owned));
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &BTreeSet<String>)> {
        self.0.iter().map(|(name, facts)| (name.as_str(), facts))
    }

    pub(crate) fn filtered(&self, is_kept: impl Fn(&str) -> bool) -> Names {
        let kept = self.iter().filter(|(name, _)| is_kept(name));
        Names(kept.map(|(name, facts)| (name.to_owned(), facts.clone())).collect())
    }

    pub fn parse(text: &str) -> Names {
        let mut names = Names::default();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let (name, facts) = line.split_once(": ").unwrap_or((line, ""));
            names.add(name, facts);
        }
        names
    }

    pub fn text(&self) -> String {
        let line = |(name, facts): (&str, &BTreeSet<String>)| {
            let facts: Vec<&str> = facts.iter().map(String::as_str).collect();
            if facts.is_empty() { format!("{name}\n") } else { format!("{name}: {}\n", facts.join(" ")) }
        };
        self.iter().map(line).collect()
    }

    /// What users of these names would miss in `today`.
    pub(crate) fn violations(&self, today: &Names) -> Vec<String> {
        let mut violations = Vec::new();
        for (name, facts) in self.iter() {
            let Some(now) = today.0.get(name) else {
                violations.push(format!("{name} is missing"));
                continue;
            };
            let lost: Vec<&str> = facts.difference(now).map(String::as_str).filter(|fact| *fact != REQUIRED).collect();
            if !lost.is_empty() {
                let now: Vec<&str> = now.iter().map(String::as_str).collect();
                violations.push(format!("{name} was {:?} and is now {:?}", lost.join(" "), now.join(" ")));
            }
        }
        for (name, facts) in today.iter() {
            let was_required = self.0.get(name).is_some_and(|facts| facts.contains(REQUIRED));
            let parent = name.rsplit_once(['.', ' ']).map_or("", |(parent, _)| parent);
            if facts.contains(REQUIRED) && !was_required && self.0.contains_key(parent) {
                violations.push(format!("{name} is required now, so existing uses of {parent} fail"));
            }
        }
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &str =
        "volume\nvolume create\nvolume create --size: required value\nvolume create --block: value\n";

    fn violations(today: &str) -> Vec<String> {
        Names::parse(RELEASED).violations(&Names::parse(today))
    }

    #[test]
    fn text_and_names_are_the_same() {
        assert_eq!(
            Names::parse(RELEASED).text(),
            "volume\nvolume create\nvolume create --block: value\nvolume create --size: required value\n"
        );
    }

    #[test]
    fn additions_pass() {
        assert_eq!(violations(RELEASED), Vec::<String>::new());
        let more = "volume create --new: value\nvolume move\nvolume move --to: required value\n";
        assert_eq!(violations(&format!("{RELEASED}{more}")), Vec::<String>::new());
    }

    #[test]
    fn an_argument_may_become_optional_but_not_required() {
        assert_eq!(violations(&RELEASED.replace("required ", "")), Vec::<String>::new());
        let expected = ["volume create --block is required now, so existing uses of volume create fail"];
        assert_eq!(violations(&RELEASED.replace("--block: value", "--block: required value")), expected);
        let expected = ["volume create --new is required now, so existing uses of volume create fail"];
        assert_eq!(violations(&format!("{RELEASED}volume create --new: required\n")), expected);
    }

    #[test]
    fn a_removed_name_or_fact_is_a_violation() {
        assert_eq!(
            violations(&RELEASED.replace("volume create --block: value\n", "")),
            ["volume create --block is missing"]
        );
        assert_eq!(
            violations(&RELEASED.replace("--block: value", "--block: flag")),
            ["volume create --block was \"value\" and is now \"flag\""]
        );
    }
}
