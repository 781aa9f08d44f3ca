//! [`Client`]: a store as its gateways and its administration use it. It only caches who owns what; the parts check each call.

mod catalogue;
mod check;
mod items;
mod patience;
mod session;
mod status;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_service_names::tables::PARTS_MAX;
use holdfast_table_engine::ranges::Ranges;
use holdfast_table_engine::sessions::{LONG_ANSWER_BYTES_MIN, OpenSession};
use holdfast_table_engine::transactions::Transact;
use holdfast_table_engine::{
    AccessKey, AnyCall, Call, Caller, Error, Refusal, Reply, Request, Result, Space, Table, encode,
};
use holdfast_testkit_random::Prng;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

pub use self::catalogue::Freshness;
pub use self::check::Check;
pub use self::items::{Page, PageRequest, Selection};
use self::patience::Patience;
use self::session::{Session, release_answer};
pub use self::status::Status;
use crate::holders::{Holders, Unanswered, decode_answer, server_request};

/// Each method gives up after about ten seconds without progress.
pub struct Client {
    holders: Arc<dyn Holders>,
    /// By the part.
    sessions: [Session; PARTS_MAX],
    /// By their identifiers.
    keys: Mutex<BTreeMap<String, Arc<AccessKey>>>,
    tables: Mutex<BTreeMap<String, Arc<Table>>>,
    owners: Mutex<BTreeMap<Space, Ranges>>,
    /// Spreads the repetitions of transactions that have met each other.
    random: Mutex<Prng>,
}

/// What is known of a call that has no answer yet.
#[derive(Default)]
struct Attempts {
    may_have_effect: bool,
    last_failure: Option<Refusal>,
}

impl Client {
    pub fn new(holders: Arc<dyn Holders>, seed: u64) -> Client {
        Client {
            holders,
            sessions: std::array::from_fn(|_| Session::new()),
            keys: Mutex::default(),
            tables: Mutex::default(),
            owners: Mutex::default(),
            random: Mutex::new(Prng::new(seed)),
        }
    }

    /// Makes the call anew until the part accepts it or gives an error.
    async fn ask<C: Call>(&self, part: u8, caller: &Caller, call: C) -> Result<C::Answer> {
        let mut patience = Patience::new();
        loop {
            match self.call(part, caller, call.clone(), patience.deadline).await {
                Ok(answer) => return Ok(answer),
                Err(refusal) => patience.wait_after(refusal).await?,
            }
        }
    }

    /// The call takes effect at most once. After a refusal other than [`Error::Unavailable`], it never does.
    async fn call<C: Call>(&self, part: u8, caller: &Caller, call: C, deadline: Instant) -> Reply<C::Answer> {
        let request = Request { caller: caller.clone(), turn: None, call: call.into() };
        let mut attempts = Attempts::default();
        let reply = timeout_at(deadline, self.call_in_session::<C>(part, request, &mut attempts)).await;
        reply.unwrap_or_else(|_| {
            // The volumes may have been set back to a time without this part.
            if !self.holders.parts().contains(&part) {
                self.forget_tables();
            }
            Err(attempts.last_failure.unwrap_or_else(|| Unanswered::timed_out().into_refusal(part)))
        })
    }

    async fn call_in_session<C: Call>(
        &self,
        part: u8,
        mut request: Request,
        attempts: &mut Attempts,
    ) -> Reply<C::Answer> {
        if !request.call.needs_turn() {
            return self.repeat::<C>(part, request, attempts).await;
        }
        let session = &self.sessions[usize::from(part)];
        let slot = session.take_slot(matches!(request.call, AnyCall::Transact(_))).await;
        let id = session.id(self.repeat::<OpenSession>(part, server_request(OpenSession), attempts)).await?;
        attempts.may_have_effect = false;
        request.turn = Some(slot.turn(id));
        let reply = self.repeat::<C>(part, request, attempts).await;
        if matches!(reply, Err(Refusal::SessionEnded)) {
            session.forget(id);
            if attempts.may_have_effect {
                return Err(Error::from(Refusal::SessionEnded).into());
            }
        }
        reply
    }

    /// Sends the same request until it has an answer.
    async fn repeat<C: Call>(&self, part: u8, request: Request, attempts: &mut Attempts) -> Reply<C::Answer> {
        let is_transaction = matches!(request.call, AnyCall::Transact(_));
        let encoded = Bytes::from(encode(&request));
        let turn = request.turn;
        drop(request);
        let mut patience = Patience::new();
        let (reply, answer_bytes) = loop {
            attempts.last_failure = Some(match self.holders.call(part, encoded.clone()).await {
                Err(cause) => cause.into_refusal(part),
                Ok(answer) if is_transaction && Transact::is_undecided(&answer) => Error::from(Refusal::Again).into(),
                Ok(answer) => match decode_answer::<C>(&answer) {
                    Err(Refusal::NotServed) => Error::from(Refusal::NotServed).into(),
                    reply => break (reply, answer.len()),
                },
            });
            attempts.may_have_effect = true;
            patience.pause().await;
        };
        // Neither a refusal nor the items that a transaction reads are stored.
        let is_stored = reply.is_ok() && !is_transaction;
        if let Some(turn) = turn
            && is_stored
            && answer_bytes >= LONG_ANSWER_BYTES_MIN
        {
            tokio::spawn(release_answer(Arc::clone(&self.holders), part, turn));
        }
        reply
    }

    fn with_owners<T>(&self, space: Space, action: impl FnOnce(&mut Ranges) -> T) -> T {
        action(self.owners.lock().entry(space).or_insert_with(|| Ranges::initial(space)))
    }

    /// Learns from the refusal of a call for a table or an index, and returns it unless it is final.
    async fn learn_from(
        &self,
        refusal: Refusal,
        caller: &Caller,
        table: &Table,
        index: Option<usize>,
    ) -> Result<Refusal> {
        match refusal {
            Refusal::NotHere { ref interval, owner } => {
                self.with_owners(table.owned_space(index), |owners| owners.set_owner(interval, owner));
                Ok(refusal)
            }
            // The part may only lack the latest catalogue.
            Refusal::Error(error @ (Error::NoTable | Error::NoIndex | Error::UnknownKey)) => {
                let latest = Box::pin(self.table(caller, &table.definition.name, Freshness::Latest)).await?;
                if latest.has(table.target(index)) { Ok(Refusal::Again) } else { Err(error) }
            }
            _ if refusal.is_final() => Err(refusal.into()),
            _ => Ok(refusal),
        }
    }
}
