//! The coordinator of a transaction, which commits in two phases. Any part can be it.
//!
//! It records the transaction and sends `Prepare`. With all votes, or when its holder finds them late, it decides: it sends `End`
//! for each item, and stores the votes as the answer of the turn. A transaction within one part does all that in one call.
//!
//! Only the opening that has begun a transaction commits it. A later one may be that of a snapshot, whose origin has cancelled
//! the transaction meanwhile and has reported that to the client.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use holdfast_service_journal::row_key::{Encode, Span};
use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::encoding::encode;
use crate::error::{Refusal, Reply, encode_refusal};
use crate::messages::{Action, End, Message};
use crate::part::{Part, Run};
use crate::rows::TRANSACTIONS;
use crate::stored::{OpenTransaction, Participant, TransactionId};
use crate::write::{Change, Vote};

/// Of all its items, as at Amazon.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 4 << 20;
pub const TRANSACTION_TOO_LARGE: &str = "Transaction request cannot be larger than 4 MB";

impl Part<'_> {
    pub(crate) fn on_votes(&mut self, sender: u8, number: u64, votes: Vec<Vote>) -> Reply<()> {
        let Some(mut transaction) = self.get(TRANSACTIONS, &number)? else { return Ok(()) };
        let of_sender = transaction.participants.iter_mut().filter(|participant| participant.part == sender);
        for (participant, vote) in of_sender.zip(votes) {
            participant.vote = Some(limit_vote(vote, &mut transaction.total_bytes));
        }
        if transaction.participants.iter().any(|participant| participant.vote.is_none()) {
            return self.put(TRANSACTIONS, &number, &transaction);
        }
        self.decide(number, transaction)
    }

    fn decide(&mut self, number: u64, open: OpenTransaction) -> Reply<()> {
        let OpenTransaction { turn, only_reads, participants, .. } = open;
        let transaction = TransactionId { coordinator: self.context.part, number };
        let is_inherited = number <= self.context.last_inherited_transaction
            && !bugs::TABLES_INHERITED_TRANSACTION_COMMITS.is_planted();
        let commits = !is_inherited && participants.iter().all(|participant| matches!(participant.vote, Some(Ok(_))));
        let mut votes = Vec::new();
        for Participant { part, target, position, vote } in participants {
            self.send(part, Message::End(End { transaction, target, position, commits }))?;
            votes.push(vote.unwrap_or(Err(Refusal::AwaitsPart(part))));
        }
        // Otherwise the gateway has given up.
        if self.is_latest_turn(turn)? {
            let answer = if is_inherited { encode_refusal(Refusal::Again) } else { encode_answer(Some(votes)) };
            // Without an effect it can be made anew, and its answer may have megabytes.
            let has_effect = commits && !only_reads;
            self.store_answer(turn, if has_effect { answer.clone() } else { encode_refusal(Refusal::Again) })?;
            self.decisions.push((turn, answer));
        }
        self.delete(TRANSACTIONS, &number)
    }
}

/// Returns `None`. Its decision has a vote for each action, and so has a repetition of its turn if it has changed items.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transact(pub Vec<Action>);

impl Transact {
    pub fn is_undecided(answer: &[u8]) -> bool {
        answer == encode_answer(None)
    }

    pub(crate) fn only_reads(&self) -> bool {
        self.0.iter().all(|action| action.write.change == Change::Get)
    }
}

impl Run for Transact {
    type Answer = Option<Vec<Vote>>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Self::Answer> {
        let turn = part.turn.ok_or_else(|| Refusal::invalid("a transaction needs a turn"))?;
        // The participants refuse what needs space. The votes of one transaction always fit.
        if part.check_room(false).is_err() && !part.list(TRANSACTIONS.keys(), &Span::ALL, 1)?.is_empty() {
            return Err(Refusal::AwaitsPart(part.context.part));
        }
        let mut actions_of_parts: BTreeMap<u8, Vec<Action>> = BTreeMap::new();
        let mut participants = Vec::new();
        for action @ Action { target, position, owner, .. } in &self.0 {
            // The other parts then have the table too, since a message waits for the catalogue of its sender.
            part.resolve(*target)?;
            // It would only keep the items of the other parts locked until it is cancelled.
            if *owner >= part.state.catalogue.parts || part.context.silent_parts & 1 << owner != 0 {
                return Err(Refusal::AwaitsPart(*owner));
            }
            actions_of_parts.entry(*owner).or_default().push(action.clone());
            participants.push(Participant { part: *owner, target: *target, position: position.clone(), vote: None });
        }
        part.state.last_transaction += 1;
        let transaction = part.state.last_transaction;
        for (receiver, actions) in actions_of_parts {
            part.check_outbox(receiver, false)?;
            part.send(receiver, Message::Prepare { transaction, actions })?;
        }
        part.put(
            TRANSACTIONS,
            &transaction,
            &OpenTransaction { turn, only_reads: self.only_reads(), participants, total_bytes: 0 },
        )?;
        part.store_answer(turn, encode_answer(None)).map(|()| None)
    }
}

/// Cancels undecided transactions with these numbers, as many as fit into a call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CancelTransactions(pub RangeInclusive<u64>);

impl Run for CancelTransactions {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        let span = Span { from: self.0.start().to_bytes(), to: Some(self.0.end().saturating_add(1).to_bytes()) };
        for (number, ()) in part.list(TRANSACTIONS.keys(), &span, u64::MAX)? {
            if !part.has_budget() {
                break;
            }
            if let Some(transaction) = part.get(TRANSACTIONS, &number)? {
                part.decide(number, transaction)?;
                part.apply_own_messages()?;
            }
        }
        Ok(())
    }
}

/// Counts the item of a vote, and turns the vote into a refusal if the transaction has too many bytes.
pub(crate) fn limit_vote(vote: Vote, total_bytes: &mut usize) -> Vote {
    *total_bytes += match &vote {
        Ok(written) => written.bytes,
        Err(Refusal::ConditionFailed(Some(item))) => item.bytes as usize,
        Err(_) => return vote,
    };
    if *total_bytes > TRANSACTION_BYTES_MAX { Err(Refusal::invalid(TRANSACTION_TOO_LARGE)) } else { vote }
}

fn encode_answer(votes: Option<Vec<Vote>>) -> Vec<u8> {
    encode(&Reply::Ok(votes))
}
