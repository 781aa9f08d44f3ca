//! Random requests go to the engine and to the [`Model`], and all answers have to be the same. Between them come single steps
//! of sweeps and of slow watchers, stalls, takeovers, and exports that are imported. `HOLDFAST_SEEDS` selects other seeds.

use std::time::Duration;

use holdfast_keyspace_engine::Watchers;
use holdfast_testkit_random::Prng;
use holdfast_wire_etcd::pb;
use holdfast_wire_etcd::pb::request_op::Request;
use holdfast_wire_etcd::pb::response_op::Response;

use crate::keyspace::Keyspace;
use crate::model::{Model, assert_same};
use crate::requests;
use crate::stream::Stream;
use crate::workload::Workload;

const STEPS: usize = 1000;
/// How many steps each stream takes in its turn, at most.
const STREAM_SPEEDS: [u64; 3] = [1, 4, 20];
const WATCHERS_OF_STREAM_MAX: usize = 4;

struct World {
    keyspace: Keyspace,
    watchers: Watchers,
    streams: [Stream; STREAM_SPEEDS.len()],
    model: Model,
    workload: Workload,
}

impl World {
    fn new(seed: u64) -> World {
        let (model, workload) = (Model::new(), Workload::new(Prng::new(seed)));
        let mut watchers = Watchers::new(model.revision());
        let streams = STREAM_SPEEDS.map(|_| Stream::open(&mut watchers));
        World { keyspace: Keyspace::new(), watchers, streams, model, workload }
    }

    fn step(&mut self) {
        match self.workload.random.below(200) {
            0..90 => self.request(),
            90..110 => self.use_lease(),
            110..114 => {
                let revision = self.workload.revision(&self.model);
                let outcome = self.keyspace.run(|store| store.compact(revision)).map(drop);
                assert_same(outcome, self.model.compact(revision), &("compaction", revision));
            }
            114..126 => self.sweep(),
            126..146 => self.notify_watchers(),
            146..197 => self.use_stream(),
            197 => self.take_over(),
            _ => self.check_everything(),
        }
        let (state, model) = (self.keyspace.state(), &self.model);
        assert_eq!((state.revision, state.compacted), (model.revision(), model.compacted));
        assert_eq!(state.leases, model.leases.len() as u64);
        assert!(state.swept <= state.compacted);
    }

    fn request(&mut self) {
        let (request, keyspace) = (self.workload.request(&self.model, 0), &mut self.keyspace);
        let response = match &request {
            Request::RequestRange(range) => keyspace.run(|store| store.range(range)).map(Response::ResponseRange),
            Request::RequestPut(put) => keyspace.run(|store| store.put(put)).map(Response::ResponsePut),
            Request::RequestDeleteRange(deletion) => {
                keyspace.run(|store| store.delete_range(deletion)).map(Response::ResponseDeleteRange)
            }
            Request::RequestTxn(txn) => keyspace.txn(txn).map(Response::ResponseTxn),
        };
        assert_same(response, self.model.run(&request), &request);
    }

    fn use_lease(&mut self) {
        let World { keyspace, model, workload, .. } = self;
        let (id, duration) = (workload.lease(), Duration::from_millis(500 * workload.random.below(6)));
        match workload.random.below(10) {
            0..3 => {
                let ttl = workload.random.below(8) as i64;
                let granted = keyspace.run(|store| store.grant(&pb::LeaseGrantRequest { id, ttl }, 0));
                assert_eq!(granted.map(|lease| lease.ttl), model.grant(id, ttl));
            }
            3 => assert_eq!(keyspace.run(|store| store.revoke(id)), model.revoke(id).map(|()| true)),
            4 => {
                let seconds = model.renew(id);
                let is_renewed =
                    workload.random.one_in(2) && keyspace.memory.deadlines.try_renew(id, seconds, keyspace.now);
                assert!(!is_renewed || seconds > 0, "a lease is renewed that has ended");
                if !is_renewed {
                    assert_eq!(keyspace.run(|store| store.renew(id)).unwrap().ttl, seconds);
                }
            }
            5 => {
                keyspace.now = keyspace.now + duration;
                keyspace.memory.on_stall(duration, keyspace.now);
            }
            6..8 => assert_eq!(keyspace.pass(duration), model.pass(duration), "the leases that expire"),
            _ => {
                let request = pb::LeaseTimeToLiveRequest { id, keys: true };
                let lease =
                    keyspace.read(|store| store.time_to_live(&request, &keyspace.memory, keyspace.now)).unwrap();
                let seconds = model.leases.get(&id).map_or(-1, |lease| lease.remaining.as_secs() as i64);
                assert_same((lease.ttl, lease.keys), (seconds, model.keys_of_lease(id)), &request);
            }
        }
    }

    fn sweep(&mut self) {
        let up_to = self.workload.revision(&self.model);
        if !self.watchers.needs_history_up_to(up_to) {
            let through = up_to.min(self.model.revision());
            self.streams.iter().for_each(|stream| stream.assert_has_events(through, &self.model));
        }
        self.keyspace.run(|store| store.sweep(up_to)).unwrap();
        let swept = self.keyspace.state().swept.max(1);
        let kept = self.keyspace.events(swept).into_iter().filter_map(|event| event.kv);
        let expected = self.model.events(swept, swept).filter_map(|event| event.kv.clone());
        let kept: Vec<_> = kept.filter(|kv| kv.mod_revision == swept).collect();
        assert_same(kept, expected.collect(), &"the events of the oldest revision");
    }

    fn notify_watchers(&mut self) {
        let after = self.watchers.revision();
        let changed = self.keyspace.read(|store| store.changed_keys(after)).unwrap();
        if changed.through > after {
            let woken = self.watchers.on_changes(&changed);
            self.streams.iter_mut().for_each(|stream| stream.is_asleep &= !woken.contains(&stream.id));
        }
    }

    fn use_stream(&mut self) {
        let World { keyspace, watchers, streams, model, workload } = self;
        let place = workload.random.index(streams.len());
        let stream = &mut streams[place];
        match workload.random.below(40) {
            0..6 if stream.watcher_count() < WATCHERS_OF_STREAM_MAX => {
                stream.create(workload.watch(model), keyspace, watchers, model)
            }
            6..8 => stream.cancel(workload.random.index(WATCHERS_OF_STREAM_MAX), watchers),
            8..11 => stream.request_progress(watchers, model),
            11..14 => stream.request_periodic_progress(watchers, model),
            14 => {
                watchers.close_stream(stream.id);
                stream.reconnect(keyspace, watchers, model);
            }
            15 => stream.report_sync(watchers, model),
            _ => (0..=workload.random.below(STREAM_SPEEDS[place])).for_each(|_| stream.step(keyspace, watchers, model)),
        }
        assert_eq!(watchers.count(), streams.iter().map(Stream::watcher_count).sum::<usize>());
    }

    /// The successor has only the rows, or only a snapshot of them.
    fn take_over(&mut self) {
        assert_eq!(self.keyspace.read(|store| store.check()).unwrap().problems, [""; 0]);
        let hash = self.keyspace.read(|store| store.hash(0));
        if self.workload.random.one_in(2) {
            self.keyspace = Keyspace::open(std::mem::take(&mut self.keyspace.rows));
        } else {
            let snapshot = std::mem::replace(&mut self.keyspace, Keyspace::new()).export();
            self.keyspace.import(&snapshot).unwrap();
        }
        assert_eq!(self.keyspace.read(|store| store.hash(0)), hash);
        self.model.leases.values_mut().for_each(|lease| lease.remaining = lease.granted);
        self.watchers = Watchers::new(self.model.revision());
        for stream in &mut self.streams {
            let go_on = if self.workload.random.one_in(3) { Stream::reconnect } else { Stream::resume };
            go_on(stream, &self.keyspace, &mut self.watchers, &self.model);
        }
    }

    fn check_everything(&mut self) {
        for revision in (self.model.compacted.max(1)..=self.model.revision()).take(5) {
            let request = pb::RangeRequest { revision, ..requests::range("\0", "\0") };
            let kvs = self.keyspace.run(|store| store.range(&request)).unwrap().kvs;
            assert_same(kvs, self.model.keys_at(revision).cloned().collect(), &request);
        }
        while self.watchers.revision() < self.model.revision() {
            self.notify_watchers();
        }
        for stream in &mut self.streams {
            stream.catch_up(&self.keyspace, &mut self.watchers, &self.model);
        }
    }

    /// Once all keys and leases are gone and compacted, only the state and the role may be left.
    fn check_that_nothing_leaks(mut self, role_bytes: u64) {
        let keyspace = &mut self.keyspace;
        keyspace.pass(Duration::from_secs(60));
        keyspace.delete("\0", "\0");
        // A copy is compacted beyond the last deletions, which a compaction at the latest revision would keep.
        let copy = keyspace.run(|store| {
            store.continue_as_copy(0);
            Ok(())
        });
        copy.unwrap();
        keyspace.finish_sweeps();
        let rows: Vec<&[u8]> = keyspace.rows.keys().map(|row| &row[..]).collect();
        assert_same((rows, keyspace.state().used_bytes), (vec![b"m", b"rrole"], role_bytes), &"what is left");
    }
}

fn simulate(seed: u64) {
    let mut world = World::new(seed);
    // The used bytes never fall below zero. With a role they would have to, if a sweep freed anything twice.
    world.keyspace.run(|store| store.add_role("role")).unwrap();
    let role_bytes = world.keyspace.state().used_bytes;
    (0..STEPS).for_each(|_| world.step());
    world.check_everything();
    world.check_that_nothing_leaks(role_bytes);
}

#[test]
fn the_engine_answers_as_the_model_of_etcd_does() {
    holdfast_testkit_seeds::for_each_seed(1..=200, simulate);
}

#[cfg(debug_assertions)]
mod planted {
    use holdfast_keyspace_engine::bugs;
    use holdfast_testkit_planted::must_find;

    fn search() {
        (1..=100).for_each(super::simulate);
    }

    #[test]
    fn progress_before_events_is_found() {
        must_find(bugs::PROGRESS_BEFORE_EVENTS, search);
    }

    #[test]
    fn a_compaction_that_drops_the_last_deletion_is_found() {
        must_find(bugs::COMPACTION_DROPS_LAST_DELETION, search);
    }
}
