//! Transactions. The owner of the first item coordinates each attempt.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_table_engine::tokens::{TOKEN_TABLE, token_write};
use holdfast_table_engine::transactions::{TRANSACTION_TOO_LARGE, Transact};
use holdfast_table_engine::{Action, Caller, Error, Refusal, Result, Table, Vote, Write, Written};
use holdfast_table_language::item_memory_bytes;
use tokio::time::{Instant, sleep};

use super::patience::Patience;
use super::{Client, Freshness};

/// SDKs do not repeat a cancelled transaction, so this outlasts the takeover of a coordinator.
const CONFLICTS_RETRIED_FOR: Duration = Duration::from_secs(3);
/// Only transactions that have changed nothing return items.
const RESULT_MEMORY_BYTES_MAX: usize = 64 << 20;

impl Client {
    /// With a token, a repetition within ten minutes of the commit succeeds without an effect.
    pub async fn transact(
        &self,
        caller: &Caller,
        mut writes: Vec<(Arc<Table>, Write)>,
        token: Option<&str>,
    ) -> Result<Vec<Written>> {
        let count = writes.len();
        if let Some(token) = token {
            let content: Vec<_> = writes.iter().map(|(table, write)| (&table.definition.name, write)).collect();
            let write = token_write(token, &content);
            writes.push((self.table(caller, TOKEN_TABLE, Freshness::Cached).await?, write));
        }
        let began = Instant::now();
        let mut patience = Patience::new();
        loop {
            let mut votes = self.attempt(caller, &writes, patience.deadline).await?;
            match votes.get(count) {
                Some(Err(Refusal::Committed)) => return Ok(vec![Written::default(); count]),
                Some(Err(Refusal::Error(Error::TokenMismatch))) => return Err(Error::TokenMismatch),
                _ => {}
            }
            if let Some(refusal) = self.learn_from_votes(caller, &writes, &votes).await? {
                patience.wait_after(refusal).await?;
            } else if votes.iter().any(is_locked) && began.elapsed() < CONFLICTS_RETRIED_FOR {
                let jitter = self.random.lock().duration(Duration::ZERO, 2 * patience.next_pause);
                sleep(jitter).await;
                patience.pause().await;
            } else {
                return match votes.split_off(count).pop() {
                    Some(Err(Refusal::Locked(_))) => Err(Error::TokenInUse),
                    Some(Err(refusal)) => Err(refusal.into()),
                    _ => conclude(votes),
                };
            }
        }
    }

    /// A refusal of the coordinator counts as the vote of each action.
    async fn attempt(&self, caller: &Caller, writes: &[(Arc<Table>, Write)], deadline: Instant) -> Result<Vec<Vote>> {
        let mut actions = Vec::new();
        let mut items = BTreeSet::new();
        for (table, write) in writes {
            let target = table.target(None);
            let position = table.position(None, &write.item)?;
            if !items.insert((target, position.clone())) {
                return Err(Error::Invalid(
                    "Transaction request cannot include multiple operations on one item".into(),
                ));
            }
            let owner = self.with_owners(target.space, |owners| owners.at(&position).owner);
            actions.push(Action { target, position, owner, write: write.clone() });
        }
        let Some(coordinator) = actions.first().map(|action| action.owner) else { return Ok(Vec::new()) };
        match self.call(coordinator, caller, Transact(actions), deadline).await {
            Ok(votes) => Ok(votes.expect("a call is repeated until its transaction is decided")),
            Err(Refusal::Error(error)) if !matches!(error, Error::NoTable | Error::UnknownKey) => Err(error),
            Err(refusal) => {
                // The volumes may have been set back to a time without a part that the cache names.
                if matches!(refusal, Refusal::AwaitsPart(part) if !self.holders.parts().contains(&part)) {
                    self.owners.lock().clear();
                }
                Ok(vec![Err(refusal); writes.len()])
            }
        }
    }

    /// Returns a refusal if an action has not reached its item.
    async fn learn_from_votes(
        &self,
        caller: &Caller,
        writes: &[(Arc<Table>, Write)],
        votes: &[Vote],
    ) -> Result<Option<Refusal>> {
        let mut last_refusal = None;
        let mut confirmed_tables = BTreeSet::new();
        for ((table, _), vote) in writes.iter().zip(votes) {
            let Err(refusal) = vote else { continue };
            let needs_repetition = match refusal {
                Refusal::Error(Error::NoTable | Error::UnknownKey) => confirmed_tables.insert(table.target(None)),
                _ => !refusal.is_final() && !is_locked(vote),
            };
            if needs_repetition {
                last_refusal = Some(self.learn_from(refusal.clone(), caller, table, None).await?);
            }
        }
        Ok(last_refusal)
    }
}

fn is_locked(vote: &Vote) -> bool {
    matches!(vote, Err(Refusal::Locked(_)))
}

fn conclude(votes: Vec<Vote>) -> Result<Vec<Written>> {
    let mut results = Vec::new();
    let mut memory_bytes = 0;
    for vote in votes {
        let result = vote.and_then(Written::unpack).map_err(Error::from);
        if let Ok(Written { old: Some(item), .. }) | Err(Error::ConditionFailed(Some(item))) = &result {
            memory_bytes += item_memory_bytes(item);
        }
        if memory_bytes > RESULT_MEMORY_BYTES_MAX {
            return Err(Error::Invalid("the items have too many values for one response: ask for fewer".into()));
        }
        results.push(result);
    }
    if results.iter().all(Result::is_ok) {
        return results.into_iter().collect();
    }
    let reasons: Vec<Option<Error>> = results.into_iter().map(Result::err).collect();
    let concerns_all = |error: &&Error| match error {
        Error::Invalid(message) => message == TRANSACTION_TOO_LARGE,
        _ => matches!(error, Error::Full(_) | Error::Unavailable(_)),
    };
    Err(reasons.iter().flatten().find(concerns_all).cloned().unwrap_or(Error::Cancelled(reasons)))
}
