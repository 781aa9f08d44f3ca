//! [`Workload`]: writes, deletes and reads the items of a store, and gives every answer to the checker of the simulator.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use holdfast_testkit_oracle::checker::{Checker, SessionNumber, Violation};
use holdfast_testkit_random::Prng;
use holdfast_types::id::VolumeId;

use crate::home::Home;
use crate::status::{ORDER, Operation, Order, Status};
use crate::store::{ITEM_BLOCKS, ITEM_BYTES, ITEMS, Store, User};

/// Between two steps. With it, a whole run of the debug program needs a fraction of a core.
const PAUSE: Duration = Duration::from_secs(1);
const AUDIT_RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// The first items are written once, so that no later write hides their loss.
const CONSTANT_ITEMS: u64 = 4;
/// Only the last items are deleted: after a deletion without an answer, the checker must accept that the item is gone.
const DELETED_ITEMS: u64 = 4;
const DELETE_ONE_IN: u64 = 8;
const SESSION: SessionNumber = SessionNumber(1);

struct Workload<'a> {
    home: &'a Home,
    name: &'a str,
    store: Box<dyn Store>,
    checker: Checker,
    random: Prng,
    status: Status,
    audited_at: Instant,
}

impl<'a> Workload<'a> {
    fn new(home: &'a Home, name: &'a str, store: Box<dyn Store>, seed: u64) -> Workload<'a> {
        let mut random = Prng::new(seed).split(name, 0);
        // The salt distinguishes the blocks of the users.
        let checker = Checker::new(VolumeId::from_bytes([1; 16]).expect("it is not zero"), random.next_u64());
        Workload { home, name, store, checker, random, status: Status::default(), audited_at: Instant::now() }
    }

    fn run(&mut self) -> Result<()> {
        for item in 0..ITEMS {
            while !self.write(item)? {
                thread::sleep(PAUSE);
            }
        }
        while self.status.completed_order != Some(Order::LoseWrite) {
            thread::sleep(PAUSE);
            self.step(self.home.load(ORDER)?)?;
            self.status.save(self.home, self.name)?;
        }
        Ok(())
    }

    /// It repeats each kind of operation that was refused, so that a wait ends as soon as it can.
    fn step(&mut self, order: Order) -> Result<()> {
        let item = self.random.between(CONSTANT_ITEMS, ITEMS - 1);
        // The write would hide the loss of the one before it.
        self.read(item)?;
        self.write(item)?;
        if self.random.one_in(DELETE_ONE_IN) || self.status.waits.contains_key(&Operation::Delete) {
            let item = ITEMS - 1 - self.random.below(DELETED_ITEMS);
            self.read(item)?;
            self.delete(item)?;
        }
        let is_served = self.status.waits.keys().all(|operation| *operation == Operation::Audit);
        if self.status.completed_order != Some(order) && is_served {
            let is_done = if order == Order::LoseWrite { self.lose_write()? } else { self.audit()? };
            if is_done {
                self.status.completed_order = Some(order);
            }
        } else if self.is_audit_due() {
            self.audit()?;
        }
        Ok(())
    }

    fn is_audit_due(&self) -> bool {
        let was_refused = self.status.waits.contains_key(&Operation::Audit);
        let interval = if was_refused { Some(AUDIT_RETRY_INTERVAL) } else { self.store.audit_interval() };
        interval.is_some_and(|interval| self.audited_at.elapsed() >= interval)
    }

    fn read(&mut self, item: u64) -> Result<bool> {
        self.verify(Operation::Read, item, 1, |store| store.read(item))
    }

    /// Like the other operations, it returns whether the store has served it.
    fn write(&mut self, item: u64) -> Result<bool> {
        let (write, data) = self.checker.begin_write(SESSION, item * ITEM_BLOCKS, ITEM_BLOCKS);
        let Some(()) = self.attempt(Operation::Write, |store| store.write(item, &data))? else { return Ok(false) };
        self.checker.end_mutation(write);
        self.status.writes += 1;
        Ok(true)
    }

    fn delete(&mut self, item: u64) -> Result<bool> {
        let deletion = self.checker.begin_zeroes(SESSION, item * ITEM_BLOCKS, ITEM_BLOCKS);
        let Some(()) = self.attempt(Operation::Delete, |store| store.delete(item))? else { return Ok(false) };
        self.checker.end_mutation(deletion);
        Ok(true)
    }

    fn lose_write(&mut self) -> Result<bool> {
        let (write, _) = self.checker.begin_write(SESSION, 0, ITEM_BLOCKS);
        self.checker.end_mutation(write);
        match self.audit() {
            Ok(true) => bail!("the audit has not found a write that was lost on purpose"),
            Err(error) if error.is::<Violation>() => Ok(true),
            outcome => outcome,
        }
    }

    fn audit(&mut self) -> Result<bool> {
        let is_served = self.verify(Operation::Audit, 0, ITEMS, |store| store.audit());
        self.audited_at = Instant::now();
        is_served
    }

    fn verify(
        &mut self,
        operation: Operation,
        first_item: u64,
        items: u64,
        call: impl FnOnce(&mut dyn Store) -> Result<Vec<u8>>,
    ) -> Result<bool> {
        let begin = |item| self.checker.begin_read(item * ITEM_BLOCKS, ITEM_BLOCKS);
        let reads: Vec<_> = (first_item..first_item + items).map(begin).collect();
        let Some(data) = self.attempt(operation, call)? else { return Ok(false) };
        ensure!(data.len() == reads.len() * ITEM_BYTES, "{items} items from {first_item} on have {} bytes", data.len());
        for (read, bytes) in reads.into_iter().zip(data.chunks(ITEM_BYTES)) {
            self.checker.end_read(read, bytes).context("wrong data")?;
        }
        Ok(true)
    }

    /// `None`: the store has refused.
    fn attempt<T>(
        &mut self,
        operation: Operation,
        call: impl FnOnce(&mut dyn Store) -> Result<T>,
    ) -> Result<Option<T>> {
        let began = SystemTime::now();
        // An audit on order is thousands of requests, so its length is no stall. The conductor limits it.
        if operation != Operation::Audit || self.store.audit_interval().is_some() {
            self.status.waits.entry(operation).or_insert(began);
        }
        self.status.save(self.home, self.name)?;
        match call(&mut *self.store) {
            Ok(answer) => {
                self.status.waits.remove(&operation);
                if self.status.waits.is_empty() {
                    self.status.last_refusal.clear();
                }
                Ok(Some(answer))
            }
            Err(error) if self.store.may_refuse(operation, &error) => {
                self.status.waits.entry(operation).or_insert(began);
                self.status.refusals += 1;
                self.status.last_refusal = format!("{error:#}");
                Ok(None)
            }
            Err(error) => Err(error.context(format!("{operation:?} has failed"))),
        }
    }
}

/// The process of a user. A failure is in its status.
pub fn run(home: &Home, user: &User, seed: u64) -> Result<()> {
    let outcome = (user.open)(home).and_then(|store| Workload::new(home, user.name, store, seed).run());
    outcome.or_else(|error| Status { failure: Some(format!("{error:#}")), ..Status::default() }.save(home, user.name))
}

#[cfg(test)]
mod tests {
    use anyhow::Error;

    use super::*;

    /// What a store does with an item and its new data.
    type Change = fn(&mut Vec<u8>, &[u8]) -> Result<()>;

    /// It is correct until each item was written once.
    struct MemoryStore {
        items: Vec<Vec<u8>>,
        change: Change,
    }

    impl Store for MemoryStore {
        fn write(&mut self, item: u64, data: &[u8]) -> Result<()> {
            if let Some(content) = self.items.get_mut(item as usize) {
                return (self.change)(content, data);
            }
            self.items.push(data.to_vec());
            Ok(())
        }

        fn read(&mut self, item: u64) -> Result<Vec<u8>> {
            Ok(self.items[item as usize].clone())
        }

        fn delete(&mut self, item: u64) -> Result<()> {
            self.write(item, &[0; ITEM_BYTES])
        }

        fn audit(&mut self) -> Result<Vec<u8>> {
            self.read_all()
        }

        fn may_refuse(&self, _: Operation, error: &Error) -> bool {
            error.to_string() == "full"
        }
    }

    fn replace(content: &mut Vec<u8>, data: &[u8]) -> Result<()> {
        data.clone_into(content);
        Ok(())
    }

    fn run_with(change: Change) -> Result<Status> {
        let directory = tempfile::tempdir()?;
        let home = Home::new(directory.path().to_owned());
        let mut workload = Workload::new(&home, "test", Box::new(MemoryStore { items: Vec::new(), change }), 1);
        (0..ITEMS).try_for_each(|item| workload.write(item).map(drop))?;
        (0..60).try_for_each(|step| workload.step(Order::Audit(step / 10)))?;
        workload.step(Order::LoseWrite)?;
        Ok(workload.status)
    }

    #[test]
    fn a_correct_store_completes_all_orders() {
        let status = run_with(replace).unwrap();
        assert_eq!(status.completed_order, Some(Order::LoseWrite));
        assert_eq!(status.waiting_since(), None);
    }

    #[test]
    fn lost_vanished_torn_and_short_items_lost_deletions_and_errors_are_found() {
        let changes: [Change; 6] = [
            |_, _| Ok(()),
            |content, _| replace(content, &[0; ITEM_BYTES]),
            |content, data| replace(content, &[&data[..4096], &content[4096..]].concat()),
            |content, data| replace(content, &data[1..]),
            |content, data| if data[0] == 0 { Ok(()) } else { replace(content, data) },
            |_, _| bail!("input/output error"),
        ];
        assert_eq!(changes.map(|change| run_with(change).is_err()), [true; 6]);
    }

    #[test]
    fn a_refused_write_may_take_effect_or_not_and_reads_do_not_end_its_wait() {
        let changes: [Change; 2] =
            [|_, _| bail!("full"), |content, data| replace(content, data).and_then(|()| bail!("full"))];
        for change in changes {
            let status = run_with(change).unwrap();
            assert!(status.waits.contains_key(&Operation::Write));
            assert_eq!(status.completed_order, None);
        }
    }
}
