//! An agent whose devices come, change and go, while its keeper hangs, continues, ends and cannot be started.

use std::collections::BTreeMap;

use holdfast_testkit_random::Prng;
use holdfast_testkit_seeds::for_each_seed;

use super::*;

const STEPS: u32 = 60;
const VOLUMES: u64 = 4;

/// The number of each device's note.
type Notes = BTreeMap<VolumeId, u32>;
/// Stores a device with this note, or closes it.
type Request = (VolumeId, Option<u32>);

#[derive(Default)]
struct Keeper {
    notes: Notes,
    /// It answers this many more requests, and then hangs.
    answers_left: Option<u64>,
    unread: Option<Request>,
}

impl Keeper {
    fn execute(&mut self, (volume, note): Request) {
        match note {
            Some(note) => self.notes.insert(volume, note),
            None => self.notes.remove(&volume),
        };
    }
}

/// Drives the state as the agent does.
struct Host {
    now: Timestamp,
    state: KeeperState,
    devices: Notes,
    keeper: Option<Keeper>,
    /// The agent has a socket, whose keeper may have ended.
    has_socket: bool,
    keeper_can_start: bool,
}

impl Host {
    fn ensure_keeper(&mut self) -> bool {
        if !self.has_socket && self.keeper_can_start {
            (self.keeper, self.has_socket) = (Some(Keeper::default()), true);
            self.state.on_connected();
        }
        self.has_socket
    }

    fn call(&mut self, request: Request) -> bool {
        if !self.has_socket || self.state.is_late() {
            return false;
        }
        let Some(keeper) = &mut self.keeper else {
            self.notice_end();
            return false;
        };
        assert_eq!(keeper.unread, None, "a request was sent before the answer to the last one");
        if keeper.answers_left == Some(0) {
            keeper.unread = Some(request);
            self.state.on_unanswered();
            return false;
        }
        keeper.answers_left = keeper.answers_left.map(|left| left - 1);
        keeper.execute(request);
        true
    }

    /// Creates the device, or replaces its note.
    fn put(&mut self, volume: VolumeId, note: u32) {
        if self.devices.contains_key(&volume) {
            self.devices.insert(volume, note);
            self.call((volume, Some(note)));
        } else if self.ensure_keeper() && self.call((volume, Some(note))) {
            self.devices.insert(volume, note);
        } else {
            self.close(volume);
        }
    }

    fn close(&mut self, volume: VolumeId) {
        self.devices.remove(&volume);
        if self.state.on_device_closed(volume) {
            self.call((volume, None));
        }
    }

    fn continue_keeper(&mut self, answers_left: Option<u64>) {
        let Some(keeper) = &mut self.keeper else { return };
        keeper.answers_left = answers_left;
        if let Some(request) = keeper.unread.take() {
            keeper.execute(request);
            self.state.on_late_answer().into_iter().for_each(|volume| self.close(volume));
        }
    }

    fn notice_end(&mut self) {
        if self.has_socket && self.keeper.is_none() {
            self.has_socket = false;
            self.state.on_lost();
        }
    }

    fn turn(&mut self, after: Duration) {
        self.now = self.now + after;
        self.notice_end();
        if self.state.deadline().is_some_and(|at| at <= self.now)
            && self.state.take_restore_due(self.now, !self.devices.is_empty())
        {
            let mut devices = self.devices.clone().into_iter();
            if !(self.ensure_keeper() && devices.all(|(volume, note)| self.call((volume, Some(note))))) {
                self.state.on_restore_failed(self.now);
            }
        }
        assert!(self.state.deadline().is_none_or(|at| at > self.now), "the agent would not sleep");
        if self.state.has_keeper() && !self.state.is_late() {
            let kept = self.keeper.as_ref().map(|keeper| keeper.notes.clone()).unwrap_or_default();
            assert_eq!(kept, self.devices, "the keeper is reported to have the devices");
        }
    }
}

fn run(seed: u64) {
    let mut prng = Prng::new(seed);
    let state = KeeperState::new(prng.percent(50));
    let mut host = Host {
        now: Timestamp::ZERO,
        state,
        devices: Notes::new(),
        keeper: None,
        has_socket: false,
        keeper_can_start: true,
    };
    host.state.on_absent();
    for step in 0..STEPS {
        let volume = VolumeId::from_bytes([prng.between(1, VOLUMES) as u8; 16]).unwrap();
        match prng.below(10) {
            0..=2 => host.put(volume, step),
            3 => host.close(volume),
            4 => host.continue_keeper(Some(prng.below(3))),
            5 => host.continue_keeper(None),
            6 => host.keeper = None,
            7 => host.keeper_can_start = prng.percent(70),
            _ => host.turn(prng.duration(Duration::ZERO, KEEPER_RETRY)),
        }
    }
    host.keeper_can_start = true;
    host.continue_keeper(None);
    host.turn(KEEPER_RETRY);
    assert!(host.state.has_keeper() && !host.state.is_late(), "there is no keeper after the faults have ended");
}

#[test]
fn a_keeper_has_all_devices_one_interval_after_the_last_fault() {
    for_each_seed(1..=2000, run);
}

#[cfg(debug_assertions)]
#[test]
fn planted_hung_keeper_not_replaced() {
    holdfast_testkit_planted::must_find(bugs::HUNG_KEEPER_NOT_REPLACED, || (1..=100).for_each(run));
}
