//! A volume is read from one disk. Each disk gives a state that the volume had, and most give the acknowledged one.

use std::assert_matches;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use holdfast_storage_node_shard::survivor::{SalvageStep, SurvivorError};
use holdfast_storage_node_shard::{AdminReply, AdminRequest, ClientId, ClientRole, Event, StoppedDisk};
use holdfast_storage_node_store::device::{BLOCK_BYTES, Device as _};
use holdfast_testkit_random::Prng;
use holdfast_types::block::Operation;
use holdfast_wire_protocol::session::{Instance, Request};

use crate::snapshots::{Writer, agree, take};
use crate::world::{Cluster, SLOW_OPERATION, VOLUME_BYTES};

const SECTOR: u64 = 512;

struct History {
    cluster: Cluster,
    random: Prng,
    writer: Writer,
    /// The content after each acknowledged write.
    states: Vec<Vec<u8>>,
    /// The index in `states` of each snapshot. They are named by their number, from 1.
    snapshots: Vec<usize>,
}

struct Image {
    data: Vec<u8>,
    damaged_offsets: Vec<u64>,
}

impl History {
    fn new(seed: u64) -> History {
        let mut cluster = Cluster::new();
        let writer = Writer::attach(&mut cluster, 1);
        History {
            cluster,
            random: Prng::new(seed),
            writer,
            states: vec![vec![0; VOLUME_BYTES as usize]],
            snapshots: Vec::new(),
        }
    }

    fn perform(&mut self, operation: Operation) {
        let request = self.writer.ask(&self.cluster, operation);
        self.cluster.step(self.cluster.leader().unwrap(), vec![request]);
        self.writer.wait(&mut self.cluster);
    }

    fn write(&mut self, offset: u64, data: Vec<u8>) {
        let mut state = self.states.last().unwrap().clone();
        state[offset as usize..][..data.len()].copy_from_slice(&data);
        self.states.push(state);
        if data.iter().all(|byte| *byte == 0) {
            return self.perform(Operation::WriteZeroes { offset, length: data.len() as u64 });
        }
        self.perform(Operation::Write { offset, data: data.into() });
    }

    fn write_anywhere(&mut self) {
        let sectors_max = *self.random.pick(&[16, 1024]);
        let length = self.random.between(1, sectors_max) * SECTOR;
        let offset = self.random.below((VOLUME_BYTES - length) / SECTOR) * SECTOR;
        let data = if self.random.one_in(4) { vec![0; length as usize] } else { self.random.bytes(length as usize) };
        self.write(offset, data);
    }

    fn snapshot(&mut self) {
        self.snapshots.push(self.states.len() - 1);
        let number = self.snapshots.len() as u8;
        let request = take(&self.cluster, number, &number.to_string());
        assert_matches!(self.cluster.ask_leader(request), AdminReply::SnapshotTaken { .. });
    }

    /// A write gets into the log behind the attachment of another holder.
    fn write_fenced(&mut self) {
        let instance = Instance(self.random.next_u64().into());
        let request = Request::Attach { volume: self.cluster.volume, holder: "b".into(), instance, take_over: true };
        let attach = Event::Client { client: ClientId(10), role: ClientRole::Agent, request };
        let write = self.writer.write(&self.cluster, 3, 0xee);
        self.cluster.step(self.cluster.leader().unwrap(), vec![attach, write]);
        self.cluster.pass(SLOW_OPERATION);
        self.cluster.replies.clear();
        self.writer = Writer::attach(&mut self.cluster, self.random.next_u64().into());
    }

    fn follower(&self) -> usize {
        (self.cluster.leader().unwrap() + 1) % 3
    }

    /// Reads the disk of a node as a power failure would leave it now.
    fn export(&mut self, node: usize, snapshot: Option<&str>) -> Result<Image, SurvivorError> {
        let device = self.cluster.disk(node);
        device.crash(|_: usize, _: usize| self.random.one_in(2));
        let mut disk = StoppedDisk::open(&device).unwrap();
        let mut survivor = disk.survivor(self.cluster.volume, snapshot)?;
        let mut blocks = disk.blocks(self.cluster.volume);
        let mut image = Image { data: vec![0; survivor.size_bytes as usize], damaged_offsets: Vec::new() };
        loop {
            let polled = pin!(survivor.next_piece(&mut blocks)).poll(&mut Context::from_waker(Waker::noop()));
            let Poll::Ready(piece) = polled else { panic!("a stopped disk answers at once") };
            let Some(piece) = piece? else { return Ok(image) };
            image.data[piece.offset as usize..][..piece.data.len()].copy_from_slice(&piece.data);
            image.damaged_offsets.extend(piece.damaged_offsets);
        }
    }

    /// Checks the volume and its latest snapshot on one disk. Returns whether it has every acknowledged write.
    fn check(&mut self, node: usize) -> bool {
        match self.export(node, Some(&self.snapshots.len().to_string())) {
            Ok(image) => assert!(image.data == self.states[*self.snapshots.last().unwrap()], "the snapshot differs"),
            Err(error) => assert_matches!(error, SurvivorError::UnknownSnapshot { .. }, "{error}"),
        }
        let image = self.export(node, None).unwrap();
        assert!(image.damaged_offsets.is_empty(), "{:?}", image.damaged_offsets);
        assert!(self.states.contains(&image.data), "the volume never had this content");
        self.states.last() == Some(&image.data)
    }
}

fn disks_give_what_was_acknowledged() {
    for seed in 0..4 {
        let mut history = History::new(seed);
        for _ in 0..16 {
            match history.random.below(8) {
                0 => history.snapshot(),
                1 => history.write_fenced(),
                _ => history.write_anywhere(),
            }
        }
        history.write_fenced();
        history.cluster.one_message_per_turn = true;
        history.write_anywhere();
        assert!(
            (0..3).filter(|node| history.check(*node)).count() >= 2,
            "seed {seed}: an acknowledged write is missing"
        );

        // A slow disk is read at each step of a checkpoint.
        let slow = history.follower();
        history.cluster.slow = Some(slow);
        history.snapshot();
        history.write_anywhere();
        while !agree(&history.cluster, history.snapshots.len()) {
            history.cluster.pass(SLOW_OPERATION);
            history.check(slow);
        }
    }
}

#[test]
fn a_majority_of_the_disks_has_every_acknowledged_write_and_none_has_a_fenced_one() {
    disks_give_what_was_acknowledged();
}

fn a_replica_is_refused_during_its_rebuild() {
    let mut history = History::new(1);
    let late = history.follower();
    history.write_anywhere();
    history.snapshot();
    history.cluster.run_until("the snapshot everywhere", |cluster| agree(cluster, 1));
    history.cluster.stop(late);
    // More than the log can keep.
    for number in 0..700 {
        history.perform(Operation::Write { offset: (number % 64) << 16, data: vec![7; 60 << 10].into() });
    }
    history.cluster.one_message_per_turn = true;
    history.cluster.start(late);
    history.cluster.run_until("a rebuild", |cluster| cluster.shards[late].report().volumes[0].replica.rebuilding);
    let mut inspect = |snapshot: Option<&str>| {
        let step = SalvageStep::Inspect { snapshot: snapshot.map(str::to_owned) };
        match history.cluster.ask(late, AdminRequest::Salvage { volume: history.cluster.volume, step }) {
            AdminReply::Survivor(survivor) => survivor.map(drop),
            reply => panic!("{reply:?}"),
        }
    };
    assert_eq!(inspect(None), Err(SurvivorError::Installing { snapshots: vec!["1".into()] }));
    assert_eq!(inspect(Some("1")), Ok(()));
    assert!(history.export(late, Some("1")).unwrap().data == history.states[1]);
}

#[test]
fn a_replica_that_is_being_rebuilt_gives_only_its_snapshots() {
    a_replica_is_refused_during_its_rebuild();
}

#[test]
fn damaged_blocks_are_listed_unless_the_log_has_replaced_them() {
    let mut history = History::new(2);
    let data = history.random.bytes(16 * BLOCK_BYTES);
    history.write(1 << 20, data.clone());
    history.snapshot();
    history.cluster.run_until("the snapshot everywhere", |cluster| agree(cluster, 1));
    history.write(1 << 20, vec![1; BLOCK_BYTES]);
    let device = &history.cluster.devices[0];
    let mut block = vec![0; BLOCK_BYTES];
    for offset in (0..device.len().unwrap()).step_by(BLOCK_BYTES) {
        device.read_at(offset, &mut block).unwrap();
        if data.chunks(BLOCK_BYTES).take(2).any(|written| written == block) {
            device.corrupt(offset, BLOCK_BYTES);
        }
    }
    let second = (1 << 20) + BLOCK_BYTES as u64;
    assert_eq!(history.export(0, Some("1")).unwrap().damaged_offsets, [1 << 20, second]);
    let image = history.export(0, None).unwrap();
    assert_eq!(image.damaged_offsets, [second]);
    history.states[2][second as usize..][..BLOCK_BYTES].fill(0);
    assert!(image.data == history.states[2]);
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_of_survivors_are_found() {
    use holdfast_storage_node_shard::bugs::{SURVIVOR_ONLY_COMMITTED, SURVIVOR_READ_WHILE_INSTALLING};
    use holdfast_testkit_planted::must_find;

    must_find(SURVIVOR_ONLY_COMMITTED, disks_give_what_was_acknowledged);
    must_find(SURVIVOR_READ_WHILE_INSTALLING, a_replica_is_refused_during_its_rebuild);
    must_find(holdfast_storage_node_volume::bugs::FENCE_ONLY_AT_ADMISSION, disks_give_what_was_acknowledged);
}
