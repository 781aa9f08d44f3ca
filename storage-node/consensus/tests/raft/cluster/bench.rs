//! One replica under test; the test supplies its messages, its disk and its time.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage_node_consensus::{
    AppendResult, Body, Configuration, Effect, Entry, HardState, Message, MessageBody, Refusal, Standing,
};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::support::SupportEpoch;
use holdfast_types::time::Timestamp;

use super::{Disk, LEASE, Node, Number, configuration, node, number, replica};

/// The support epoch that every peer reports, unless a test sets another.
pub const SUPPORT: SupportEpoch = SupportEpoch { boot: 1, count: 1 };

/// The largest number of deadlines in one wait.
const DEADLINES_MAX: usize = 1000;

/// Replica 1 of a group, and the effects other than messages that it has emitted. The test acts for all other replicas.
pub struct Bench {
    pub node: Node,
    pub now: Timestamp,
    pub effects: Vec<Effect<Number>>,
}

impl Bench {
    /// A replica whose log has entries of these terms, after the wait that follows its start.
    pub fn new(voters: &[u8], terms: &[u64], term: u64) -> Bench {
        Bench::within(configuration(voters, &[]), terms, term)
    }

    pub fn within(configuration: Configuration, terms: &[u64], term: u64) -> Bench {
        let mut disk = Disk::empty(configuration);
        disk.hard_state = HardState { term: Term(term), vote: None };
        disk.entries = entries(1, terms);
        Bench::start(disk)
    }

    pub fn start(disk: Disk) -> Bench {
        let node = Node::start(1, disk, &[], 1, Timestamp::ZERO);
        let mut bench = Bench { node, now: Timestamp::ZERO + LEASE + LEASE / 10, effects: vec![] };
        bench.take();
        bench
    }

    pub fn candidate(voters: &[u8], terms: &[u64], term: u64) -> Bench {
        let mut bench = Bench::new(voters, terms, term);
        bench.stand();
        assert_eq!(bench.standing(), Standing::Candidate);
        bench
    }

    pub fn leader(voters: &[u8], terms: &[u64], term: u64) -> Bench {
        let mut bench = Bench::new(voters, terms, term - 1);
        bench.win();
        bench
    }

    /// All voters grant the pre-vote.
    pub fn stand(&mut self) {
        self.time_out();
        let term = self.node.raft.term().0 + 1;
        for voter in self.others() {
            self.hear(voter, term, MessageBody::VoteReply { pre: true, granted: true });
        }
        self.flush();
    }

    /// All voters vote for this replica.
    pub fn win(&mut self) {
        self.stand();
        let term = self.node.raft.term().0;
        for voter in self.others() {
            self.hear(voter, term, MessageBody::VoteReply { pre: false, granted: true });
        }
        assert_eq!(self.standing(), Standing::Leader);
        self.flush();
    }

    fn others(&self) -> BTreeSet<u8> {
        let configuration = self.node.raft.configuration();
        configuration.replicas().filter(|id| configuration.is_voter(*id)).map(number).filter(|n| *n != 1).collect()
    }

    /// Passes in a message; returns what is sent before anything is flushed.
    pub fn hear(&mut self, from: u8, term: u64, body: MessageBody<Number>) -> Vec<(u8, Message<Number>)> {
        let now = self.now;
        let message = Message { term: Term(term), body };
        self.node.call(|raft, liveness| raft.on_message(now, liveness, replica(from), message));
        self.take()
    }

    /// As `hear`, but also returns what is sent when everything is flushed.
    pub fn answer(&mut self, from: u8, term: u64, body: MessageBody<Number>) -> Vec<(u8, Message<Number>)> {
        let mut sent = self.hear(from, term, body);
        sent.extend(self.flush());
        sent
    }

    pub fn append(
        &mut self,
        term: u64,
        previous: (u64, u64),
        commit: u64,
        entries: Vec<Entry<Number>>,
    ) -> Option<(AppendResult, u64)> {
        let previous = Position { term: Term(previous.0), index: LogIndex(previous.1) };
        let body = MessageBody::Append { previous, commit: LogIndex(commit), entries, round: 1 };
        let sent = self.answer(2, term, body);
        sent.into_iter().rev().find_map(|(to, message)| match message.body {
            MessageBody::AppendReply { result, .. } if to == 2 => Some((result, message.term.0)),
            _ => None,
        })
    }

    pub fn vote(&mut self, from: u8, term: u64, last: (u64, u64)) -> Option<bool> {
        let last = Position { term: Term(last.0), index: LogIndex(last.1) };
        let sent = self.answer(from, term, MessageBody::Vote { pre: false, last, transfer: false });
        sent.into_iter().find_map(|(to, message)| match message.body {
            MessageBody::VoteReply { granted, .. } if to == from => Some(granted),
            _ => None,
        })
    }

    pub fn acknowledge(&mut self, from: u8, term: u64, submitted: u64, flushed: u64) {
        self.hear(from, term, has(submitted, flushed, 0));
    }

    /// The nodes of these peers answer a heartbeat that is sent now.
    pub fn promised_by(&mut self, peers: &[u8], support: SupportEpoch) {
        let (now, pairs) = (self.now, &mut self.node.pairs);
        peers.iter().for_each(|peer| pairs.watch(now, node(*peer)));
        for due in pairs.on_deadline(now).into_iter().filter(|due| peers.iter().any(|peer| node(*peer) == due.to)) {
            pairs.on_reply(due.to, due.sequence, support);
        }
    }

    /// A heartbeat of the peer's node arrives: for one lease from now on, no replica here votes against a leader on
    /// that node.
    pub fn promise(&mut self, peer: u8) {
        self.node.pairs.watch(self.now, node(peer));
        self.node.pairs.on_heartbeat(self.now, node(peer), 1, false).expect("watched");
    }

    pub fn suspect(&mut self, peer: u8) {
        let now = self.now;
        self.node.call(|raft, liveness| raft.on_suspect(now, liveness, replica(peer)));
    }

    pub fn propose(&mut self, value: u64) -> Result<LogIndex, Refusal> {
        let now = self.now;
        self.node.call(|raft, liveness| raft.propose(now, liveness, Number(value)))
    }

    pub fn flush(&mut self) -> Vec<(u8, Message<Number>)> {
        let mut sent = self.take();
        let freed = self.node.persist(self.now, self.node.writing.len());
        sent.extend(freed.into_iter().map(|sent| (number(sent.to), sent.message)));
        sent.extend(self.take());
        sent
    }

    pub fn time_out(&mut self) -> Vec<(u8, Message<Number>)> {
        self.now = self.now.max(self.node.raft.deadline().expect("awake"));
        let now = self.now;
        self.node.call(|raft, liveness| raft.on_deadline(now, liveness));
        self.take()
    }

    /// Advances the time and handles every deadline on the way.
    pub fn wait(&mut self, time: Duration) -> Vec<(u8, Message<Number>)> {
        let end = self.now + time;
        let mut sent = vec![];
        for _ in 0..DEADLINES_MAX {
            if self.node.raft.deadline().is_none_or(|at| at > end) {
                self.now = end;
                return sent;
            }
            sent.extend(self.time_out());
        }
        panic!("a deadline expired again and again without an effect");
    }

    pub fn take(&mut self) -> Vec<(u8, Message<Number>)> {
        let (sent, effects) = self.node.take();
        self.effects.extend(effects);
        sent.into_iter().map(|sent| (number(sent.to), sent.message)).collect()
    }

    pub fn standing(&self) -> Standing {
        self.node.raft.status().standing
    }

    pub fn terms(&self) -> Vec<u64> {
        let last = self.node.raft.status().last.index.0;
        (1..=last).map(|index| self.node.raft.position_at(LogIndex(index)).expect("in the log").term.0).collect()
    }

    pub fn committed(&self) -> u64 {
        self.node.raft.committed().0
    }
}

/// The answer of a peer that has submitted and flushed this much of the leader's log.
pub fn has(submitted: u64, flushed: u64, round: u64) -> MessageBody<Number> {
    let (result, flushed) = (AppendResult::Submitted(LogIndex(submitted)), LogIndex(flushed));
    MessageBody::AppendReply { result, flushed, round, support: SUPPORT }
}

pub fn entries(first: u64, terms: &[u64]) -> Vec<Entry<Number>> {
    let position = |(index, term): (u64, &u64)| Position { term: Term(*term), index: LogIndex(index) };
    (first..).zip(terms).map(|at| Entry { position: position(at), body: Body::Command(Number(at.0)) }).collect()
}
