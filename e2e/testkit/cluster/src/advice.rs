//! [`Advice`]: what the product says to do about a reason. A test that reads it has to show that it helps.

use std::thread;

use anyhow::{Context, Result, ensure};
use holdfast_reasons::{Place, Reason};

use crate::cluster::Cluster;
use crate::wait::wait_for;

const ACTION_PREFIX: &str = "  what to do: ";
/// Begins the advice of a reason that only records what was repaired.
const NO_ACTION: &str = "no action now";

/// It fails the test unless it is given to [`Cluster::wait_remedied`].
#[must_use]
pub struct Advice {
    pub text: String,
    reason: Reason,
    /// The command that has reported the reason.
    source: String,
    is_checked: bool,
}

impl Advice {
    /// The arguments of the first advised command that begins with these words.
    ///
    /// # Panics
    /// There is none.
    #[track_caller]
    pub fn command(&self, start: &str) -> &str {
        let command = self.text.split("holdfast ").skip(1).find(|command| command.starts_with(start));
        let command = command.unwrap_or_else(|| panic!("the advice must have the command {start:?}: {}", self.text));
        command.split([';', '`', '\n']).next().expect("a text has a first part")
    }
}

impl Drop for Advice {
    fn drop(&mut self) {
        assert!(self.is_checked || thread::panicking(), "the test must show that {} ends", self.reason);
    }
}

impl Cluster {
    /// Repeats a command until it explains the reason, or is refused for it, with advice that contains `step`. The test
    /// then takes that step. The rule `remedies` of `cargo xtask rules` counts these calls.
    pub fn advice_for(&self, reason: Reason, command: &str, step: &str) -> Result<Advice> {
        let text = wait_for(&format!("`{command}` advises {step:?} for {reason}"), || {
            let output = self.output(&words(command))?;
            let refusal = String::from_utf8_lossy(&output.stderr);
            let mut texts = actions(&String::from_utf8_lossy(&output.stdout), reason);
            // The code of a refusal leads to the reference.
            if refusal.contains(&format!("({reason})")) {
                texts.push(format!("{refusal}{}", reason.meaning_at(Place::Refusal).action));
            }
            texts.into_iter().find(|text| text.contains(step)).with_context(|| format!("{output:?}"))
        })?;
        println!("{reason}: {text}");
        Ok(Advice { text, reason, source: command.to_owned(), is_checked: false })
    }

    /// Waits until all volumes are healthy, and the command of each advice succeeds without its reason.
    pub fn wait_remedied(&self, followed_advice: impl IntoIterator<Item = Advice>) -> Result<()> {
        let mut followed_advice: Vec<Advice> = followed_advice.into_iter().collect();
        followed_advice.iter_mut().for_each(|advice| advice.is_checked = true);
        wait_for("all volumes are healthy", || {
            let volumes = self.json(&["volume", "list", "--json"])?;
            let is_healthy = volumes.as_array().context("a list")?.iter().all(|volume| volume["health"] == "healthy");
            ensure!(is_healthy, "{}", self.run(&["status"])?);
            Ok(())
        })?;
        for Advice { reason, source, .. } in &followed_advice {
            wait_for(&format!("{reason} ends"), || {
                let printed = self.run(&words(source))?;
                ensure!(actions(&printed, *reason).iter().all(|action| action.starts_with(NO_ACTION)), "{printed}");
                Ok(())
            })?;
        }
        Ok(())
    }
}

fn words(command: &str) -> Vec<&str> {
    command.split_whitespace().collect()
}

/// The advice for each occurrence of the reason in the output of `explain`. A message may have several lines.
fn actions(explanation: &str, reason: Reason) -> Vec<String> {
    let start = format!("{reason}: ");
    let mut lines = explanation.lines();
    let mut actions = Vec::new();
    while lines.any(|line| line.starts_with(&start)) {
        actions.push(lines.find_map(|line| line.strip_prefix(ACTION_PREFIX)).unwrap_or_default().to_owned());
    }
    actions
}
