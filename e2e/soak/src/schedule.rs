//! [`Schedule`]: which conditions come in which episode. Pure.

use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_testkit_random::Prng;

/// Longer than a user may wait without an explanation.
const STAY_MIN: Duration = Duration::from_secs(40);
const STAY_MAX: Duration = Duration::from_secs(60);

/// An endless series of rounds, each of which has every combination once.
pub struct Schedule {
    seed: u64,
    combinations: Vec<Vec<&'static str>>,
    is_shuffled: bool,
    /// A condition that comes before the first round.
    opening: Option<&'static str>,
}

/// Its details follow from its fields and not from its place in the run, so it can be repeated alone.
#[derive(Debug, PartialEq, Eq)]
pub struct Episode {
    pub seed: u64,
    /// In the order in which they begin.
    pub conditions: Vec<&'static str>,
}

impl Schedule {
    /// `known` has the order in which conditions begin. Each of `choices` is a combination, such as `a+b`.
    pub fn new(
        seed: u64,
        known: &[&'static str],
        choices: &[String],
        opening: Option<&'static str>,
    ) -> Result<Schedule> {
        let mut combinations = Vec::new();
        for choice in choices {
            let names: Vec<&str> = choice.split('+').collect();
            let combination: Vec<_> = known.iter().copied().filter(|name| names.contains(name)).collect();
            ensure!(combination.len() == names.len(), "{choice:?} must name different ones of: {}", known.join(", "));
            combinations.push(combination);
        }
        if choices.is_empty() {
            for (index, first) in known.iter().enumerate() {
                combinations.push(vec![*first]);
                combinations.extend(known[index + 1..].iter().map(|second| vec![*first, *second]));
            }
        }
        Ok(Schedule { seed, combinations, is_shuffled: choices.is_empty(), opening })
    }

    /// `number` counts from zero.
    pub fn episode(&self, number: usize) -> Episode {
        let Some(number) = number.checked_sub(usize::from(self.opening.is_some())) else {
            return Episode { seed: self.seed, conditions: self.opening.into_iter().collect() };
        };
        let mut round = self.combinations.clone();
        let seed = self.seed.wrapping_add((number / round.len()) as u64);
        if self.is_shuffled {
            Prng::new(seed).shuffle(&mut round);
            round.sort_by_key(Vec::len);
        }
        Episode { seed, conditions: round.swap_remove(number % round.len()) }
    }
}

impl Episode {
    pub fn name(&self) -> String {
        self.conditions.join("+")
    }

    pub fn random(&self, purpose: &str) -> Prng {
        Prng::new(self.seed).split(&self.name(), 0).split(purpose, 0)
    }

    /// How long the conditions stay before anything is done about them.
    pub fn stay(&self) -> Duration {
        self.random("stay").duration(STAY_MIN, STAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(seed: u64, choices: &[&str], opening: Option<&'static str>) -> Result<Vec<String>> {
        let choices: Vec<String> = choices.iter().map(ToString::to_string).collect();
        let schedule = Schedule::new(seed, &["a", "b", "c"], &choices, opening)?;
        Ok((0..12).map(|number| schedule.episode(number).name()).collect())
    }

    #[test]
    fn each_round_has_every_condition_alone_and_then_every_pair() {
        for round in names(1, &[], None).unwrap().chunks_mut(6) {
            round.chunks_mut(3).for_each(<[String]>::sort);
            assert_eq!(round, ["a", "b", "c", "a+b", "a+c", "b+c"]);
        }
    }

    #[test]
    fn the_seed_decides_the_order() {
        assert_eq!(names(1, &[], None).unwrap(), names(1, &[], None).unwrap());
        assert_ne!(names(1, &[], None).unwrap(), names(2, &[], None).unwrap());
    }

    #[test]
    fn chosen_episodes_come_in_turn_after_the_opening() {
        assert_eq!(names(1, &["c+a", "b"], Some("c")).unwrap()[..4], ["c", "a+c", "b", "a+c"]);
    }

    #[test]
    fn unknown_and_doubled_conditions_are_refused() {
        for choice in ["d", "a+d", "a+a", "a+", ""] {
            assert!(names(1, &[choice], None).is_err(), "{choice}");
        }
    }
}
