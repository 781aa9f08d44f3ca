//! [`Problem`]: what `holdfast explain` names, with its advice.

use std::collections::BTreeSet;

use anyhow::Result;
use serde::Deserialize;

use crate::home::Home;

/// These neither explain a stall nor end with a remedy.
const FORECASTS: [&str; 2] = ["DiskFilling", "ServiceFilling"];

#[derive(Debug, Default, Deserialize)]
pub struct Problem {
    pub code: String,
    pub message: String,
    pub action: String,
    pub subject: String,
}

impl Problem {
    pub fn advises(&self, phrase: &str) -> bool {
        self.action.contains(phrase)
    }

    /// The word of the advice after this phrase.
    pub fn argument_of(&self, phrase: &str) -> Option<&str> {
        self.action.split_once(phrase)?.1.split([' ', ';', ',']).find(|word| !word.is_empty())
    }

    /// `name`: that of a node, or the identifier of a disk.
    pub fn concerns(&self, name: &str) -> bool {
        self.subject.split_once('/').is_some_and(|(_, subject)| subject == name)
    }
}

/// `subject`: such as `cluster` or `volume raw`.
pub fn explain(home: &Home, subject: &str) -> Result<Vec<Problem>> {
    let mut problems: Vec<Problem> = serde_json::from_value(home.json(&format!("explain {subject}"))?)?;
    problems.retain(|problem| !FORECASTS.contains(&problem.code.as_str()));
    Ok(problems)
}

pub fn codes(problems: &[Problem]) -> BTreeSet<&str> {
    problems.iter().map(|problem| problem.code.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_and_subjects_are_whole_words() {
        let action = "erase no disk; run: holdfast disk revive 12-ab; if that is not possible, restore".to_owned();
        let problem = Problem { action, subject: "node/node-10".into(), ..Problem::default() };
        assert_eq!(problem.argument_of("holdfast disk revive"), Some("12-ab"));
        assert_eq!(problem.argument_of("holdfast disk replace"), None);
        assert!(problem.concerns("node-10") && !problem.concerns("node-1"));
    }
}
