//! A copy of a process's memory, as a hypervisor takes it.
//!
//! A shard cannot be cloned, but it is a function of its inputs. So a host records them, and the copy is a second shard
//! that has got the same ones.

use std::collections::BTreeSet;

use holdfast_storage_node_shard::{ClientId, Event, Shard, ShardOptions};
use holdfast_testkit_random::Prng;
use holdfast_types::time::Timestamp;

use crate::clock::Clock;
use crate::disk::{Image, SimDisk};
use crate::host::{Host, Power};

/// Everything that a shard has got since its process started.
pub(super) struct Inputs {
    options: ShardOptions,
    /// The disk before the start.
    image: Image,
    opened_at: Timestamp,
    calls: Vec<Call>,
}

pub(super) enum Call {
    Step(Vec<Event>, Timestamp),
    SetDiskFull(bool),
}

/// The shard of a process at some time, and the clients that it may know.
pub struct Memory {
    shard: Shard,
    clock: Clock,
    clients: BTreeSet<ClientId>,
}

impl Inputs {
    pub(super) fn new(options: ShardOptions, image: Image, opened_at: Timestamp) -> Inputs {
        Inputs { options, image, opened_at, calls: Vec::new() }
    }
}

impl Host {
    pub(super) fn record(&mut self, call: impl FnOnce() -> Call) {
        if let Some(inputs) = &mut self.inputs {
            inputs.calls.push(call());
        }
    }

    /// Copies the memory of the process, once for each start. `None` while the shard waits for its disk: a hypervisor lets
    /// those operations end first.
    pub(super) fn copy_memory(&mut self) -> Option<Memory> {
        let is_idle = self.disk.in_flight() == 0 && self.completions.is_empty();
        let Inputs { options, image, opened_at, calls } = self.inputs.take_if(|_| is_idle)?;
        let mut disk = SimDisk::new(Prng::new(0), self.disk.options());
        disk.set_back(image);
        let mut shard = Shard::open(options, &disk, opened_at).expect("the same disk has opened before");
        let mut clients = BTreeSet::new();
        for call in calls {
            match call {
                Call::Step(events, now) => {
                    clients.extend(events.iter().filter_map(client_of));
                    shard.step(events, now);
                }
                Call::SetDiskFull(is_full) => shard.set_disk_full(is_full),
            }
        }
        let original = self.shard.as_ref().expect("inputs are recorded while a process runs");
        assert_eq!(shard.disk_life(), original.disk_life(), "the same inputs give the same shard");
        Some(Memory { shard, clock: self.clock, clients })
    }

    /// The process continues from the copy, and finds the connections of its clients broken. Its clock has continued.
    pub fn restore_memory(&mut self, now: Timestamp, Memory { shard, clock, clients }: Memory) {
        assert!(self.shard.is_none(), "the later process has ended");
        self.shard = Some(shard);
        self.clock = clock;
        self.power = Power::On;
        self.set_disk_full(self.disk_full);
        clients.into_iter().for_each(|client| self.push(now, Event::ClientClosed(client), 0));
    }
}

fn client_of(event: &Event) -> Option<ClientId> {
    if let Event::Client { client, .. } = event { Some(*client) } else { None }
}
