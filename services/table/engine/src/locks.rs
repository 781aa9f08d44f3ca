//! The participant of a transaction. It locks the items, also absent ones, and votes. Another lock means no, so there is no
//! deadlock. Only the coordinator ends a lock. A lock moves with its item, and its end follows it.

use holdfast_service_journal::Direction;

use crate::bugs;
use crate::encoding::PackedItem;
use crate::error::{Refusal, Reply};
use crate::items::{KnownLocks, Place, Replacement};
use crate::messages::{Action, End, Message};
use crate::part::Part;
use crate::position::{Interval, Position};
use crate::rows::LOCKS;
use crate::stored::{Intent, Lock, TransactionId};
use crate::table::Table;
use crate::tokens::TOKEN_TABLE;
use crate::transactions::{TRANSACTION_BYTES_MAX, TRANSACTION_TOO_LARGE, limit_vote};
use crate::write::{Vote, Written};

impl Part<'_> {
    pub(crate) fn lock_at(&self, table: &Table, position: &Position) -> Reply<Option<Lock>> {
        if self.state.locks == 0 {
            return Ok(None);
        }
        self.get(LOCKS, &(table.space.id, position.clone()))
    }

    pub(crate) fn check_unlocked(&self, place: &Place<'_>) -> Reply<()> {
        match self.lock_at(place.table, place.position)? {
            Some(_) => Err(Refusal::Locked(self.state.last_lock)),
            None => Ok(()),
        }
    }

    /// Refuses a read if the transaction may have been acknowledged before that began.
    pub(crate) fn check_readable(&self, lock: &Lock, known_locks: KnownLocks) -> Reply<()> {
        let last_lock = known_locks.unwrap_or(self.state.last_lock);
        if lock.intent == Intent::Keep || lock.number > last_lock || bugs::TABLES_READ_IGNORES_LOCK.is_planted() {
            return Ok(());
        }
        Err(Refusal::Locked(last_lock))
    }

    pub(crate) fn check_all_readable(&self, table: &Table, interval: &Interval, known_locks: KnownLocks) -> Reply<()> {
        if self.state.locks == 0 {
            return Ok(());
        }
        let span = interval.span_in(table.space.id);
        self.scan(LOCKS, &span, Direction::Forward, |_, lock| self.check_readable(&lock, known_locks).map(|()| true))
    }

    pub(crate) fn on_prepare(&mut self, coordinator: u8, number: u64, actions: &[Action]) -> Reply<()> {
        let transaction = TransactionId { coordinator, number };
        let mut votes: Vec<Vote> = Vec::new();
        let mut total_bytes = 0;
        let mut admission = self.check_outbox(coordinator, false);
        if self.state.reserved_bytes >= self.outbox_bytes_max() {
            admission = Err(Refusal::AwaitsPart(self.context.part));
        }
        for action in actions {
            let (vote, intent) = match admission.clone().and_then(|()| self.prepare(action, total_bytes)) {
                Ok((written, intent)) => (Ok(written), intent),
                Err(refusal @ Refusal::Unreadable(_)) => return Err(refusal),
                Err(refusal) => (Err(refusal), Intent::Keep),
            };
            votes.push(limit_vote(vote, &mut total_bytes));
            // A transaction that will be cancelled need not keep others out.
            if votes.iter().all(Result::is_ok) {
                self.state.last_lock += 1;
                let lock = Lock { transaction, number: self.state.last_lock, intent };
                self.add_lock(&(action.target.space.id, action.position.clone()), &lock)?;
            }
        }
        self.send(coordinator, Message::Votes { transaction: number, votes })
    }

    pub(crate) fn on_end(&mut self, end: End) -> Reply<()> {
        let Some((table, _)) = self.resolve_if_present(end.target)? else { return Ok(()) };
        let owner = self.ranges(table.space)?.at(&end.position).owner;
        if !self.is_own(owner) {
            return self.send(owner, Message::End(end));
        }
        let lock = self.lock_at(&table, &end.position)?;
        let Some(lock) = lock.filter(|lock| lock.transaction == end.transaction) else { return Ok(()) };
        if let Intent::Replace { item, .. } = lock.intent
            && end.commits
        {
            let place = self.place(&table, &end.position)?;
            let item = item.as_ref().map(PackedItem::unpack).transpose()?;
            self.replace(&place, self.replacement(&place, item.as_ref())?)?;
        }
        self.remove_lock(&(table.space.id, end.position))
    }

    pub(crate) fn add_lock(&mut self, key: &(u64, Position), lock: &Lock) -> Reply<()> {
        self.state.locks += 1;
        self.state.reserved_bytes += lock.reserved_bytes();
        self.put(LOCKS, key, lock)
    }

    pub(crate) fn remove_lock(&mut self, key: &(u64, Position)) -> Reply<()> {
        self.state.locks -= 1;
        self.state.reserved_bytes -= self.get(LOCKS, key)?.map_or(0, |lock| lock.reserved_bytes());
        self.delete(LOCKS, key)
    }

    fn prepare(&self, action: &Action, former_bytes: usize) -> Reply<(Written<PackedItem>, Intent)> {
        let (table, _) = self.resolve(action.target)?;
        let is_token = table.definition.name == TOKEN_TABLE;
        if former_bytes > TRANSACTION_BYTES_MAX && !is_token {
            return Err(Refusal::invalid(TRANSACTION_TOO_LARGE));
        }
        let place = self.place(&table, &action.position)?;
        self.check_unlocked(&place)?;
        if is_token {
            let token = self.new_token(table.space.id, place.item.as_ref(), &action.write.item)?;
            return Ok((
                Written::default(),
                Intent::Replace { item: Some(PackedItem::new(&token)), reserved_bytes: 0 },
            ));
        }
        let (written, replacement) = self.evaluate(&place, &action.write)?;
        let Some(Replacement { item, derived }) = replacement else { return Ok((written, Intent::Keep)) };
        Ok((written, Intent::Replace { item, reserved_bytes: derived.sent_bytes() }))
    }
}
