//! [`Question`]: one action that a policy is asked about, and the work that the answer may take.

use std::cell::Cell;

use crate::action::Action;
use crate::error::{Code, Result};
use crate::origin::Facts;
use crate::stored::{Millis, Tags};

/// Compared characters for all questions of one call. They take a few milliseconds, for which other changes wait.
const STEPS_MAX: usize = 2_000_000;

pub(crate) struct Question<'a> {
    /// `None`: the request has no signature.
    pub key_name: Option<&'a str>,
    pub action: Action,
    /// `BUCKET` or `BUCKET/KEY`.
    pub resource: &'a str,
    pub facts: &'a Facts,
    /// Those of the object that the key has now.
    pub existing_tags: Option<&'a Tags>,
    pub now: Millis,
    pub effort: &'a Effort,
}

/// Counts steps, since a pattern can take as many as the product of its length and that of the text.
#[derive(Default)]
pub(crate) struct Effort(Cell<usize>);

impl Effort {
    pub fn spend(&self, steps: usize) -> Result<()> {
        self.0.set(self.0.get() + steps);
        let message = "the policy of the bucket takes too long for this request: give it fewer wildcards";
        Code::AccessDenied.unless(self.0.get() <= STEPS_MAX, message)
    }

    /// In a pattern, `*` stands for any text and `?` for one character.
    pub fn matches_any(&self, patterns: &[String], text: &str) -> Result<bool> {
        for pattern in patterns {
            if self.matches(pattern, text)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub fn matches(&self, pattern: &str, text: &str) -> Result<bool> {
        let mut pattern = pattern.chars();
        let mut text = text.chars();
        // What follows the last star, and the text that this star has not taken.
        let mut after_star = None;
        loop {
            self.spend(1)?;
            let expected = pattern.next();
            if expected == Some('*') {
                if pattern.as_str().is_empty() {
                    return Ok(true);
                }
                after_star = Some((pattern.clone(), text.clone()));
                continue;
            }
            match (expected, text.next(), &mut after_star) {
                (_, None, _) => return Ok(expected.is_none()),
                (Some(expected), Some(character), _) if expected == '?' || expected == character => {}
                (_, _, None) => return Ok(false),
                (_, _, Some((rest_of_pattern, rest_of_text))) => {
                    rest_of_text.next();
                    pattern = rest_of_pattern.clone();
                    text = rest_of_text.clone();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches_naively(pattern: &[char], text: &[char]) -> bool {
        match (pattern, text) {
            (['*', rest @ ..], _) => (0..=text.len()).any(|taken| matches_naively(rest, &text[taken..])),
            ([expected, rest @ ..], [first, others @ ..]) => {
                [first, &'?'].contains(&expected) && matches_naively(rest, others)
            }
            _ => pattern.is_empty() && text.is_empty(),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]
        #[test]
        fn a_pattern_matches_what_a_naive_search_finds(pattern in "[aé*?]{0,6}", text in "[aé*]{0,7}") {
            let expected = matches_naively(&Vec::from_iter(pattern.chars()), &Vec::from_iter(text.chars()));
            prop_assert_eq!(Effort::default().matches(&pattern, &text)?, expected);
        }
    }

    #[test]
    fn costly_patterns_are_given_up() {
        let patterns = vec![format!("*{}b", "a".repeat(500)); 40];
        assert_eq!(Effort::default().matches_any(&patterns, &"a".repeat(1024)).unwrap_err().code, Code::AccessDenied);
    }
}
