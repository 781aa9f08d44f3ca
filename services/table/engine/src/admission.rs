//! How a volume becomes a part: an empty one joins the store, and a restored one is admitted if it matches the others.

use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::error::{Refusal, Reply};
use crate::messages::Entry;
use crate::part::{Part, Run};
use crate::report::Report;
use crate::tokens::token_table;

const RESTORE_ALL: &str = "restore all volumes of the store from one backup or snapshot";

/// Makes an empty volume a part. With part 0 it creates the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Join {
    pub store_id: u64,
    /// That of the part. A late copy of this call must not make an empty volume stand in for a lost one.
    pub opening: u64,
}

impl Run for Join {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        if self.opening != part.context.opening {
            return Err(Refusal::Again);
        }
        if part.state.used_bytes > 0 {
            return Err(Refusal::invalid(foreign_volume(part.context.part)));
        }
        part.state.store_id = Some(self.store_id);
        part.state.part = part.context.part;
        part.state.volume = part.context.volume;
        if part.is_own(0) {
            part.publish_addition(Entry::Parts(1))?;
            part.create_table(token_table())?;
        }
        Ok(())
    }
}

/// Enters the part with this number, which has joined, into the catalogue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AddPart(pub u8);

impl Run for AddPart {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        if self.0 != part.state.catalogue.parts {
            return Ok(());
        }
        part.send_catalogue(self.0)?;
        part.publish_addition(Entry::Parts(self.0 + 1))
    }
}

/// Lets a restored part serve. The caller has found no [problem](problems) with a report of this opening.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Admit {
    pub opening: u64,
}

impl Run for Admit {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        if self.opening != part.context.opening {
            return Err(Refusal::Again);
        }
        part.state.volume = part.context.volume;
        Ok(())
    }
}

/// Why these parts are not one store. There is a report for each part of the catalogue that answers.
pub fn problems(reports: &[Option<Report>]) -> Vec<String> {
    let store_id = reports.first().and_then(|report| report.as_ref()?.store_id);
    let mut problems = Vec::new();
    for (part, report) in (0..).zip(reports) {
        problems.extend(match report {
            None => Some(format!(
                "part {part} does not answer: run `holdfast explain cluster`; if its volume is lost, {RESTORE_ALL}"
            )),
            Some(report) if report.store_id.is_none() => {
                Some(format!("the volume of part {part} is empty: {RESTORE_ALL}"))
            }
            Some(report) if store_id.is_some() && report.store_id != store_id || report.part != part => {
                Some(format!("the volume of part {part} is that of another store or part: {RESTORE_ALL}"))
            }
            Some(_) => None,
        });
    }
    if !problems.is_empty() || bugs::TABLES_CHANNELS_NOT_COMPARED.is_planted() {
        return problems;
    }
    let reports = || reports.iter().flatten();
    let pairs = reports().flat_map(|sender| reports().map(move |receiver| (sender, receiver)));
    // Between two parts that are served, the numbers advance while the reports are collected.
    let mut halted_pairs = pairs.filter(|(sender, receiver)| !sender.is_served || !receiver.is_served);
    let mismatched_pair = halted_pairs.find(|(sender, receiver)| {
        let channel = sender.channel(receiver.part);
        !(channel.acknowledged..=channel.written).contains(&receiver.channel(sender.part).applied)
    });
    mismatched_pair.map(|(sender, receiver)| mismatch(sender.part, receiver.part)).into_iter().collect()
}

/// For a volume with rows whose part the catalogue does not have.
pub fn foreign_volume(part: u8) -> String {
    format!("the volume of part {part} has data that part 0 does not know: {RESTORE_ALL}, or delete that volume")
}

pub(crate) fn mismatch(sender: u8, receiver: u8) -> String {
    format!("the parts {sender} and {receiver} are from different times: {RESTORE_ALL}")
}
