//! What the core adopts from "Consensus: Bridging Theory and Practice" beyond the paper: one test for each rule, in the
//! order of the thesis, with the section in its name. Where the core differs on purpose ("Ours"), the test states the
//! difference and checks it.
//!
//! Not tested here, because other parts decide it: whether a new server can catch up (4.2.1), which the proposer of the
//! change checks; when to compact (5.1.2), which the store decides; and repeated commands (6.3), which the volume's
//! state machine recognizes.

use holdfast_storage_node_consensus::{
    AppendResult, Body, Configuration, Effect, Entry, HardState, Message, MessageBody, ProgressState, Refusal, Standing,
};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::support::SupportEpoch;

use crate::cluster::bench::{Bench, SUPPORT, entries, has};
use crate::cluster::{HEARTBEAT, LEASE, Node, Number, configuration, node, replica};

type Sent = [(u8, Message<Number>)];

/// A leader of term 1 with a lease and one entry, which all replicas have.
fn serving(voters: &[u8]) -> Bench {
    let mut bench = Bench::leader(voters, &[], 1);
    bench.promised_by(&voters[1..], SUPPORT);
    voters[1..].iter().for_each(|voter| bench.acknowledge(*voter, 1, 1, 1));
    assert_eq!(bench.committed(), 1);
    bench
}

/// A follower of replica 2 in term 1, whose node has just sent a heartbeat.
fn following(log: Vec<Entry<Number>>, commit: u64) -> Bench {
    let mut bench = Bench::new(&[1, 2, 3], &[], 1);
    bench.append(1, (0, 0), commit, log).expect("answered");
    bench.promise(2);
    bench
}

impl Bench {
    fn change(&mut self, to: Configuration) -> Result<LogIndex, Refusal> {
        let now = self.now;
        self.node.call(|raft, liveness| raft.propose_configuration(now, liveness, to))
    }

    fn transfer(&mut self, to: u8) -> Result<(), Refusal> {
        let now = self.now;
        self.node.call(|raft, liveness| raft.transfer(now, liveness, replica(to)))
    }

    fn read(&mut self, token: u64) -> Result<(), Refusal> {
        let now = self.now;
        self.node.call(|raft, liveness| raft.read_index(now, liveness, token))
    }

    /// Reads that may be served, with the index that has to be applied first.
    fn ready(&mut self) -> Vec<(u64, u64)> {
        self.take();
        let ready = |effect: &Effect<Number>| match effect {
            Effect::ReadReady { token, index } => Some((*token, index.0)),
            _ => None,
        };
        self.effects.iter().filter_map(ready).collect()
    }

    /// Installs a state of another replica up to `base`, beside the log.
    fn install(&mut self, base: Position) {
        let (now, configuration) = (self.now, configuration(&[1, 2, 3], &[4]));
        self.node.disk.compact(base, configuration.clone());
        self.node.call(|raft, liveness| raft.on_delta_installed(now, liveness, base, configuration));
        self.flush();
    }
}

fn at(term: u64, index: u64) -> Position {
    Position { term: Term(term), index: LogIndex(index) }
}

/// An entry of term 1.
fn configured(index: u64, configuration: Configuration) -> Entry<Number> {
    Entry { position: at(1, index), body: Body::Configuration(configuration) }
}

/// The joint configuration between two groups.
fn joint(from: &[u8], to: &[u8]) -> Configuration {
    Configuration { outgoing: configuration(from, &[]).members, ..configuration(to, &[]) }
}

fn vote(pre: bool, last: Position, transfer: bool) -> MessageBody<Number> {
    MessageBody::Vote { pre, last, transfer }
}

fn granted(pre: bool) -> MessageBody<Number> {
    MessageBody::VoteReply { pre, granted: true }
}

fn mismatch(rejected: u64, hint: Position) -> MessageBody<Number> {
    let result = AppendResult::Mismatch { rejected: LogIndex(rejected), hint };
    MessageBody::AppendReply { result, flushed: LogIndex(0), round: 0, support: SUPPORT }
}

/// The appends among the messages: receiver, index of the previous entry, number of entries.
fn appends(sent: &Sent) -> Vec<(u8, u64, usize)> {
    let append = |(to, message): &(u8, Message<Number>)| match &message.body {
        MessageBody::Append { previous, entries, .. } => Some((*to, previous.index.0, entries.len())),
        _ => None,
    };
    sent.iter().filter_map(append).collect()
}

/// The newest round that was sent to replica 2.
fn round(sent: &Sent) -> u64 {
    let round = |(to, message): &(u8, Message<Number>)| match message.body {
        MessageBody::Append { round, .. } if *to == 2 => Some(round),
        _ => None,
    };
    sent.iter().filter_map(round).max().expect("it was asked")
}

/// The replicas that were asked to stand for election immediately.
fn successors(sent: &Sent) -> Vec<u8> {
    sent.iter().filter(|(_, message)| message.body == MessageBody::TransferNow).map(|(to, _)| *to).collect()
}

/// The receivers of messages with this body.
fn asked(sent: &Sent, body: &MessageBody<Number>) -> Vec<u8> {
    sent.iter().filter(|(_, message)| message.body == *body).map(|(to, _)| *to).collect()
}

// Leadership transfer.

/// Step 1: the leader stops accepting commands.
#[test]
fn transfer_1_the_leader_accepts_no_commands_section_3_10() {
    let mut bench = serving(&[1, 2, 3]);
    assert_eq!(bench.transfer(2), Ok(()));
    assert_eq!(bench.propose(7), Err(Refusal::Transferring));
}

/// Step 2: the target gets the leader's whole log before it is asked to stand.
#[test]
fn transfer_2_the_target_is_asked_once_it_has_the_whole_log_section_3_10() {
    let mut bench = serving(&[1, 2, 3]);
    bench.propose(7).expect("it leads");
    assert_eq!(bench.transfer(2), Ok(()));
    assert!(successors(&bench.take()).is_empty());
    assert!(successors(&bench.hear(3, 1, has(2, 2, 0))).is_empty(), "another replica has the log");
    assert_eq!(successors(&bench.hear(2, 1, has(2, 1, 0))), [2]);
}

/// Step 3: the target stands for election immediately, as if its timer had expired, without a pre-vote and regardless
/// of its promises.
#[test]
fn transfer_3_the_target_stands_immediately_section_3_10() {
    let mut bench = following(entries(1, &[1]), 1);
    let sent = bench.answer(2, 1, MessageBody::TransferNow);
    assert_eq!((bench.standing(), bench.node.raft.term()), (Standing::Candidate, Term(2)));
    assert_eq!(asked(&sent, &vote(false, at(1, 1), true)), [2, 3]);
}

/// The target's first message has the new term, which makes the former leader step down. Here the former leader also
/// votes for the target.
#[test]
fn transfer_ends_when_the_new_term_is_heard_section_3_10() {
    let mut bench = serving(&[1, 2, 3]);
    assert_eq!(bench.transfer(2), Ok(()));
    let sent = bench.answer(2, 2, vote(false, at(1, 1), true));
    assert_eq!(asked(&sent, &granted(false)), [2]);
    assert_eq!((bench.standing(), bench.node.raft.term()), (Standing::Follower, Term(2)));
}

/// A transfer that takes too long is cancelled, and the leader accepts commands again.
#[test]
fn transfer_is_cancelled_if_the_target_does_not_catch_up_section_3_10() {
    let mut bench = serving(&[1, 2, 3]);
    bench.propose(7).expect("it leads");
    assert_eq!(bench.transfer(2), Ok(()));
    bench.wait(LEASE * 2);
    bench.promised_by(&[2, 3], SUPPORT);
    assert_eq!(bench.propose(8), Ok(LogIndex(3)));
}

/// Ours: once the target was asked to stand, the lease of the term has permanently ended. So the leader does not
/// continue but stands for the next term, which only one of the two replicas wins.
#[test]
fn transfer_that_reached_the_target_ends_the_term_section_3_10() {
    let mut bench = serving(&[1, 2, 3]);
    assert_eq!(bench.transfer(2), Ok(()));
    let sent = bench.wait(LEASE * 2);
    assert!(bench.effects.contains(&Effect::LostLeadership(Term(1))));
    assert_eq!(asked(&sent, &vote(true, at(1, 1), true)), [2, 3]);
    bench.hear(3, 2, granted(true));
    bench.flush();
    bench.hear(3, 2, granted(false));
    assert_eq!((bench.standing(), bench.node.raft.term()), (Standing::Leader, Term(2)));
}

// Membership changes.

/// A configuration is in force from when it is appended, committed or not, until it is removed from the log.
#[test]
fn membership_follows_the_newest_configuration_in_the_log_section_4_1() {
    let mut bench = following(vec![configured(1, configuration(&[1, 2, 3, 4], &[]))], 0);
    assert!(bench.node.raft.configuration().is_voter(replica(4)));
    bench.append(2, (0, 0), 0, entries(1, &[2])).expect("answered");
    assert!(!bench.node.raft.configuration().is_voter(replica(4)), "another leader has overwritten it");
}

/// The next change waits until the previous one has finished.
#[test]
fn membership_changes_one_at_a_time_section_4_1() {
    let mut bench = serving(&[1, 2, 3]);
    assert_eq!(bench.change(configuration(&[1, 2, 4], &[])), Ok(LogIndex(2)));
    let next = || configuration(&[1, 2, 3, 4], &[]);
    for index in [2, 3] {
        assert_eq!(bench.change(next()), Err(Refusal::ConfigurationPending), "{index} is not committed");
        bench.flush();
        bench.acknowledge(2, 1, index, index);
        assert_eq!(bench.committed(), index);
    }
    assert_eq!(bench.change(next()), Ok(LogIndex(4)));
}

/// A later correction of the thesis: a leader first commits an entry of its own term, because a change that it does not
/// know of may be in progress until then.
#[test]
fn membership_changes_after_an_entry_of_the_leaders_own_term_section_4_1() {
    let mut bench = Bench::leader(&[1, 2, 3], &[1], 2);
    bench.promised_by(&[2, 3], SUPPORT);
    bench.acknowledge(2, 2, 1, 1);
    let new = || configuration(&[1, 2, 3, 4], &[]);
    assert_eq!(bench.change(new()), Err(Refusal::ConfigurationPending));
    bench.acknowledge(2, 2, 2, 2);
    assert_eq!(bench.change(new()), Ok(LogIndex(3)));
}

/// A new server gets entries before it has a vote: neither commits nor elections count it.
#[test]
fn new_servers_catch_up_without_a_vote_section_4_2_1() {
    let mut bench = Bench::within(configuration(&[1, 2, 3], &[4]), &[], 0);
    assert_eq!(asked(&bench.time_out(), &vote(true, Position::default(), false)), [2, 3]);
    bench.hear(4, 1, granted(true));
    assert_eq!(bench.standing(), Standing::PreCandidate);

    let mut bench = Bench::within(configuration(&[1, 2, 3], &[4]), &[], 0);
    bench.win();
    assert_eq!(appends(&bench.hear(4, 1, has(0, 0, 0))), [(4, 0, 1)]);
    bench.acknowledge(4, 1, 1, 1);
    assert_eq!(bench.committed(), 0);
    bench.acknowledge(2, 1, 1, 1);
    assert_eq!(bench.committed(), 1);
}

/// A new server reports where its log ends, so that the leader does not search entry by entry.
#[test]
fn new_servers_report_where_their_log_ends_section_4_2_1() {
    let mut bench = Bench::within(configuration(&[1, 2, 3], &[4]), &[1; 20], 1);
    bench.win();
    assert_eq!(appends(&bench.hear(4, 2, mismatch(20, at(0, 0)))), [(4, 0, 0)]);
}

/// A leader that is removed replicates its own removal without counting itself, and steps down when the removal is
/// committed.
#[test]
fn a_removed_leader_leads_until_its_removal_is_committed_section_4_2_2() {
    let mut bench = serving(&[1, 2, 3]);
    assert_eq!(bench.change(configuration(&[2, 3, 4], &[])), Ok(LogIndex(2)));
    bench.flush();
    bench.acknowledge(2, 1, 2, 2);
    bench.acknowledge(3, 1, 2, 2);
    assert!(!bench.node.raft.configuration().is_voter(replica(1)));
    bench.flush();
    bench.acknowledge(2, 1, 3, 3);
    assert_eq!(
        (bench.committed(), bench.standing()),
        (2, Standing::Leader),
        "one of three voters, and the leader itself"
    );
    let sent = bench.hear(3, 1, has(3, 3, 0));
    assert_eq!((bench.committed(), bench.standing()), (3, Standing::Follower));
    // Ours: it asks the other voters to stand, so that they need not wait for their timers.
    assert_eq!(successors(&sent), [3]);
    assert_eq!(successors(&bench.wait(LEASE)), [2], "it asks another voter if the first does not react");
}

/// A server that the newest configuration leaves out still stands for election while that configuration is not
/// committed: it may be the only server that can be elected.
#[test]
fn a_removed_server_stands_until_its_removal_is_committed_section_4_2_2() {
    let log = || vec![configured(1, joint(&[1, 2, 3], &[2, 3, 4])), configured(2, configuration(&[2, 3, 4], &[]))];
    let mut bench = following(log(), 1);
    bench.suspect(2);
    bench.time_out();
    assert_eq!(bench.standing(), Standing::PreCandidate);
    let mut bench = following(log(), 2);
    bench.suspect(2);
    assert_eq!(bench.node.raft.deadline(), None);
}

/// A server that hears a leader neither votes nor adopts the candidate's term. Ours: it hears the leader's node, and
/// waits until its promise to that node has ended; a suspicion does not shorten the wait.
#[test]
fn disruptive_servers_are_ignored_by_followers_section_4_2_3() {
    let mut bench = following(vec![], 0);
    assert_eq!(bench.vote(3, 7, (6, 9)), None);
    bench.suspect(2);
    assert_eq!(bench.vote(3, 7, (6, 9)), None, "the promise has not ended");
    assert_eq!(bench.node.raft.term(), Term(1));
    bench.now = bench.now + LEASE;
    assert_eq!(bench.vote(3, 7, (6, 9)), Some(true));
}

/// A leader with a lease does not step down for a disruptive server either.
#[test]
fn disruptive_servers_do_not_depose_a_leader_section_4_2_3() {
    let mut bench = serving(&[1, 2, 3]);
    assert_eq!(bench.vote(3, 7, (6, 9)), None);
    assert_eq!((bench.standing(), bench.node.raft.term()), (Standing::Leader, Term(1)));
}

/// A server that stands because the leader asked it to reports this in its request, and gets an answer immediately.
#[test]
fn disruptive_servers_exclude_a_transfer_target_section_4_2_3() {
    let mut bench = following(vec![], 0);
    let sent = bench.answer(3, 2, vote(false, at(0, 0), true));
    assert_eq!(asked(&sent, &granted(false)), [3]);
}

/// Entries go to the members of both configurations, and commit by a majority of each.
#[test]
fn joint_consensus_commits_by_both_majorities_section_4_3() {
    for [first, second, last] in [[2, 3, 4], [4, 5, 2]] {
        let mut bench = serving(&[1, 2, 3]);
        assert_eq!(bench.change(configuration(&[1, 4, 5], &[])), Ok(LogIndex(2)));
        let sent = bench.take();
        assert_eq!(appends(&sent).iter().map(|(to, ..)| *to).collect::<Vec<_>>(), [2, 3, 4, 5]);
        bench.flush();
        bench.acknowledge(first, 1, 2, 2);
        bench.acknowledge(second, 1, 2, 2);
        assert_eq!(bench.committed(), 1, "all voters of one side, but only the leader of the other");
        bench.acknowledge(last, 1, 2, 2);
        assert_eq!(bench.committed(), 2);
    }
}

/// A leader is elected by a majority of each configuration.
#[test]
fn joint_consensus_elects_by_both_majorities_section_4_3() {
    let mut bench = Bench::within(joint(&[1, 2, 3], &[1, 4, 5]), &[], 0);
    assert_eq!(asked(&bench.time_out(), &vote(true, Position::default(), false)), [2, 3, 4, 5]);
    bench.hear(2, 1, granted(true));
    bench.hear(3, 1, granted(true));
    assert_eq!(bench.standing(), Standing::PreCandidate);
    bench.hear(4, 1, granted(true));
    bench.flush();
    bench.hear(4, 1, granted(false));
    bench.hear(5, 1, granted(false));
    assert_eq!(bench.standing(), Standing::Candidate);
    bench.hear(2, 1, granted(false));
    assert_eq!(bench.standing(), Standing::Leader);
}

/// Members of either configuration may lead, and any leader finishes the change: it appends the new configuration once
/// the joint one is committed.
#[test]
fn joint_consensus_is_finished_by_any_leader_section_4_3() {
    for (from, to) in [([1, 2, 3], [2, 3, 4]), ([2, 3, 4], [1, 2, 3])] {
        let mut bench = Bench::within(joint(&from, &to), &[], 0);
        bench.win();
        bench.acknowledge(2, 1, 1, 1);
        assert!(bench.node.raft.configuration().is_joint());
        bench.acknowledge(3, 1, 1, 1);
        assert_eq!(*bench.node.raft.configuration(), configuration(&to, &[]));
    }
}

// Compaction. Ours: no snapshot is sent; the store transfers the parts that differ to the replica that lags.

/// Each replica compacts its own log. It keeps the position before the next entry, and the configuration at that
/// position.
#[test]
fn compaction_keeps_the_last_position_and_configuration_section_5_1() {
    let with_learner = configuration(&[1, 2, 3], &[4]);
    let log = [vec![configured(1, with_learner.clone())], entries(2, &[1, 1])].concat();
    let mut bench = following(log, 3);
    bench.node.compact(LogIndex(2));
    let Bench { node, now, effects } = bench;
    let node = Node::start(1, node.crash(0), &[], 1, now);
    assert_eq!(*node.raft.configuration(), with_learner);
    assert_eq!((node.raft.status().base, node.raft.entry(LogIndex(2))), (at(1, 2), None));
    let mut bench = Bench { node, now, effects };
    let (result, _) = bench.append(1, (1, 2), 3, entries(3, &[1, 1])).expect("answered");
    assert_eq!(result, AppendResult::Submitted(LogIndex(4)));
}

/// Uncommitted entries stay in the log, because a leader may still replace them.
#[test]
#[should_panic(expected = "only what is committed")]
fn compaction_covers_committed_entries_only_section_5_1() {
    following(entries(1, &[1, 1]), 1).node.compact(LogIndex(2));
}

/// A peer that needs compacted entries gets a delta outside the log, and then the entries after it.
#[test]
fn compaction_makes_a_lagging_peer_need_a_delta_section_5_1() {
    let mut bench = serving(&[1, 2, 3]);
    bench.propose(7).expect("it leads");
    bench.propose(8).expect("it leads");
    bench.flush();
    bench.acknowledge(2, 1, 3, 3);
    bench.node.compact(LogIndex(3));
    let state = |bench: &Bench| bench.node.raft.status().peers[1].state;
    let sent = bench.hear(3, 1, mismatch(3, at(1, 1)));
    assert!(bench.effects.contains(&Effect::NeedsDelta { peer: replica(3) }));
    assert!(appends(&sent).iter().all(|(_, _, entries)| *entries == 0), "{sent:?}");
    assert_eq!(state(&bench), ProgressState::NeedsDelta);
    assert_eq!(appends(&bench.hear(3, 1, mismatch(4, at(1, 3)))), [(3, 3, 0)]);
    bench.acknowledge(3, 1, 3, 3);
    assert_eq!(state(&bench), ProgressState::Replicate);
}

/// A peer that has not answered this leader yet may have everything.
#[test]
fn compaction_makes_no_peer_need_a_delta_before_it_has_answered_section_5_1() {
    let mut bench = serving(&[1, 2, 3]);
    bench.suspect(3);
    bench.propose(7).expect("it leads");
    bench.flush();
    bench.acknowledge(2, 1, 2, 2);
    bench.node.compact(LogIndex(2));
    // It is back, and asks for votes.
    let sent = bench.hear(3, 2, MessageBody::Vote { pre: true, last: at(1, 2), transfer: false });
    assert_eq!(appends(&sent), [(3, 2, 0)]);
    bench.acknowledge(3, 1, 2, 2);
    assert!(!bench.effects.contains(&Effect::NeedsDelta { peer: replica(3) }));
}

/// Figure 5.3, steps 6 to 8: entries that follow the installed state stay, all others are removed, and the
/// configuration is that of the installed state. A state older than what is committed here changes nothing.
#[test]
fn compaction_install_keeps_only_the_entries_that_follow_section_5_1() {
    for (base, last) in [(at(1, 2), at(1, 3)), (at(2, 2), at(2, 2)), (at(2, 9), at(2, 9))] {
        let mut bench = Bench::new(&[1, 2, 3], &[1, 1, 1], 1);
        bench.install(base);
        let status = bench.node.raft.status();
        assert_eq!((status.base, status.last, status.committed), (base, last, base.index));
        assert!(bench.node.raft.configuration().is_member(replica(4)));
        assert_eq!(bench.node.disk.entries.len() as u64, last.index.0 - base.index.0, "on disk too");
    }
    let mut bench = following(entries(1, &[1, 1, 1]), 3);
    bench.install(at(1, 2));
    assert_eq!(bench.node.raft.status().base, Position::default());
}

// Clients.

/// A replica that does not lead reports which one does.
#[test]
fn requests_are_referred_to_the_leader_section_6_2() {
    let mut bench = following(vec![], 0);
    let refusal = Refusal::NotLeader { leader: Some(replica(2)) };
    assert_eq!(bench.propose(7), Err(refusal));
    assert_eq!(bench.read(7), Err(refusal), "reads by followers, which section 6.4 allows, are not supported");
}

/// A leader that reaches no majority steps down, so that its clients find another. Ours: it refuses commands as soon as
/// its lease ends, and has some leases' time to renew it before it steps down.
#[test]
fn a_leader_without_a_majority_steps_down_section_6_2() {
    let mut bench = serving(&[1, 2, 3]);
    bench.wait(LEASE);
    assert_eq!(bench.propose(7), Err(Refusal::NoLease));
    assert_eq!(bench.standing(), Standing::Leader);
    bench.wait(LEASE * 4);
    assert!(bench.effects.contains(&Effect::LostLeadership(Term(1))));

    let mut bench = serving(&[1, 2, 3]);
    for _ in 0..10 {
        bench.wait(LEASE / 2);
        bench.promised_by(&[2], SUPPORT);
    }
    assert_eq!(bench.propose(7), Ok(LogIndex(2)), "one of the two others is enough");
}

/// Step 1: a new leader does not know yet what is committed. Ours: it accepts the read before its first entry is
/// committed, and the read waits until that entry is applied.
#[test]
fn read_index_1_covers_the_leaders_first_entry_section_6_4() {
    let mut bench = Bench::leader(&[1, 2, 3], &[1, 1], 2);
    assert_eq!(bench.read(7), Ok(()));
    let round = round(&bench.take());
    bench.hear(2, 2, has(0, 0, round));
    assert_eq!((bench.committed(), bench.ready()), (0, vec![(7, 3)]));
}

/// Steps 2 to 4: the read needs the commit index at the time of its request, once a majority has answered a message
/// sent after that.
#[test]
fn read_index_2_is_confirmed_by_a_later_round_section_6_4() {
    let mut bench = serving(&[1, 2, 3]);
    bench.propose(7).expect("it leads");
    bench.flush();
    bench.wait(LEASE);
    assert_eq!(bench.read(7), Ok(()));
    let round = round(&bench.take());
    bench.hear(2, 1, has(2, 2, round - 1));
    assert_eq!((bench.committed(), bench.ready()), (2, vec![]), "an answer to an earlier message");
    bench.hear(2, 1, has(2, 2, round));
    assert_eq!(bench.ready(), [(7, 1)]);
}

/// One round is enough for all reads that were requested before it.
#[test]
fn read_index_3_one_round_confirms_many_reads_section_6_4() {
    let mut bench = serving(&[1, 2, 3]);
    bench.wait(LEASE);
    (1..=3).for_each(|token| bench.read(token).expect("it leads"));
    let sent = bench.take();
    assert_eq!(appends(&sent).len(), 2, "one for each peer");
    bench.hear(2, 1, has(1, 1, round(&sent)));
    assert_eq!(bench.ready(), [(1, 1), (2, 1), (3, 1)]);
}

/// A leader that was replaced meanwhile answers no read.
#[test]
fn read_index_fails_with_the_leadership_section_6_4() {
    let mut bench = Bench::leader(&[1, 2, 3], &[], 1);
    assert_eq!(bench.read(7), Ok(()));
    let round = round(&bench.take());
    bench.hear(3, 2, has(0, 0, 0));
    assert!(bench.effects.contains(&Effect::ReadFailed { token: 7 }));
    bench.hear(2, 1, has(1, 1, round));
    assert_eq!(bench.ready(), []);
}

/// Under a lease reads need no message. The lease starts when the heartbeat is sent, and is shorter by the possible
/// difference of the clocks.
#[test]
fn leases_start_when_a_heartbeat_is_sent_section_6_4_1() {
    let mut bench = Bench::leader(&[1, 2, 3], &[], 1);
    bench.acknowledge(2, 1, 1, 1);
    let sent_at = bench.now;
    bench.node.pairs.watch(sent_at, node(2));
    let heartbeat = bench.node.pairs.on_deadline(sent_at)[0];
    bench.wait(LEASE / 2);
    bench.node.pairs.on_reply(node(2), heartbeat.sequence, SUPPORT);
    assert_eq!(bench.read(1), Ok(()));
    assert_eq!(appends(&bench.take()), []);
    assert_eq!(bench.ready(), [(1, 1)]);
    // The clocks of two nodes differ by two thousandths at most.
    bench.now = sent_at + LEASE * 998 / 1000;
    assert_eq!(bench.read(2), Ok(()));
    assert_eq!(bench.ready(), [(1, 1)]);
}

/// A leader gives up its lease before it asks another replica to stand.
#[test]
fn leases_end_before_a_transfer_section_6_4_1() {
    let mut bench = serving(&[1, 2, 3]);
    assert_eq!(bench.transfer(2), Ok(()));
    assert_eq!(successors(&bench.take()), [2]);
    assert_eq!(bench.read(7), Ok(()));
    assert_eq!(bench.ready(), []);
}

/// Ours: promises are made from node to node, for any leader there. A leader counts a promise only in the epoch that
/// its follower reported, and a replica that stops following raises the epoch.
#[test]
fn leases_need_a_promise_made_to_this_leader_section_6_4_1() {
    let mut bench = Bench::leader(&[1, 2, 3], &[], 1);
    bench.promised_by(&[2, 3], SUPPORT);
    assert_eq!(bench.propose(7), Err(Refusal::NoLease), "no follower has answered in this term");
    bench.acknowledge(2, 1, 1, 1);
    assert_eq!(bench.propose(7), Ok(LogIndex(2)));
    bench.now = bench.now + HEARTBEAT;
    bench.promised_by(&[2, 3], SupportEpoch { count: 2, ..SUPPORT });
    assert_eq!(bench.propose(8), Err(Refusal::NoLease));

    let mut follower = following(vec![], 0);
    let epoch = follower.node.pairs.epoch_for(node(2));
    follower.suspect(2);
    assert!(follower.node.pairs.epoch_for(node(2)) > epoch);
}

// Pre-vote.

/// A server that reaches no majority repeats its pre-vote without raising its term, so that it disturbs no leader when
/// it reconnects.
#[test]
fn pre_vote_raises_no_term_without_a_majority_section_9_6() {
    let mut bench = Bench::new(&[1, 2, 3, 4, 5], &[1], 1);
    for _ in 0..20 {
        let sent = bench.time_out();
        assert_eq!(asked(&sent, &vote(true, at(1, 1), false)), [2, 3, 4, 5]);
        bench.hear(2, 2, granted(true));
        bench.flush();
    }
    assert_eq!(bench.node.disk.hard_state, HardState { term: Term(1), vote: None });
    bench.hear(3, 2, granted(true));
    assert_eq!((bench.standing(), bench.node.raft.term()), (Standing::Candidate, Term(2)));
}

/// A voter grants a pre-vote if the candidate's log is at least as up to date as its own.
#[test]
fn pre_vote_is_granted_by_the_log_section_9_6() {
    for (last, yes) in [(at(1, 9), false), (at(2, 1), false), (at(2, 2), true), (at(3, 1), true)] {
        let mut bench = Bench::new(&[1, 2, 3], &[1, 2], 3);
        let sent = bench.hear(2, 4, vote(true, last, false));
        assert_eq!(asked(&sent, &MessageBody::VoteReply { pre: true, granted: yes }), [2], "{last:?}");
    }
}

/// A voter that hears a leader grants no pre-vote.
#[test]
fn pre_vote_is_not_granted_while_following_section_9_6() {
    let mut bench = following(vec![], 0);
    assert!(asked(&bench.hear(3, 2, vote(true, at(0, 0), false)), &granted(true)).is_empty());
    bench.suspect(2);
    bench.now = bench.now + LEASE;
    assert_eq!(asked(&bench.hear(3, 2, vote(true, at(0, 0), false)), &granted(true)), [3]);
}

/// A granted pre-vote is not a vote: nothing is written, and other candidates get one for the same term.
#[test]
fn pre_vote_promises_nothing_section_9_6() {
    let mut bench = Bench::new(&[1, 2, 3], &[], 1);
    for candidate in [2, 3] {
        let sent = bench.hear(candidate, 2, vote(true, at(0, 0), false));
        assert_eq!(asked(&sent, &granted(true)), [candidate]);
    }
    assert!(bench.node.writing.is_empty());
    assert_eq!(bench.node.raft.term(), Term(1));
}

// Performance.

/// Followers get an entry while the leader's own disk writes it.
#[test]
fn entries_are_sent_before_the_leader_wrote_them_section_10_2_1() {
    let mut bench = serving(&[1, 2, 3]);
    bench.propose(7).expect("it leads");
    assert_eq!(appends(&bench.take()), [(2, 1, 1), (3, 1, 1)]);
    assert_eq!(bench.node.writing.len(), 1, "nothing of it is durable here");
}

/// An entry commits by a majority without the leader. Ours: the leader applies the entry only once it is durable on its
/// own disk, because what it applied must still exist after a crash.
#[test]
fn entries_commit_before_the_leader_has_written_them_section_10_2_1() {
    let mut bench = serving(&[1, 2, 3]);
    bench.propose(7).expect("it leads");
    bench.take();
    bench.acknowledge(2, 1, 2, 2);
    assert_eq!(bench.committed(), 1);
    bench.acknowledge(3, 1, 2, 2);
    assert_eq!(bench.committed(), 2);
    assert!(!bench.effects.contains(&Effect::Committed(LogIndex(2))));
    bench.flush();
    assert!(bench.effects.contains(&Effect::Committed(LogIndex(2))));
}

/// Commands that arrive together are written and sent together.
#[test]
fn batches_take_one_write_and_one_message_section_10_2_2() {
    let mut bench = serving(&[1, 2, 3]);
    (7..10).for_each(|value| _ = bench.propose(value).expect("it leads"));
    assert_eq!(appends(&bench.take()), [(2, 1, 3), (3, 1, 3)]);
    assert_eq!(bench.node.writing.iter().map(|step| step.persist.entries.len()).collect::<Vec<_>>(), [3]);
}

/// The next entries do not wait for the answer to the previous ones, up to a number of bytes in flight.
#[test]
fn pipelines_are_filled_up_to_a_window_section_10_2_2() {
    let mut bench = serving(&[1, 2, 3]);
    let to_2 = |sent: &Sent| appends(sent).iter().filter(|(to, ..)| *to == 2).map(|(.., count)| count).sum::<usize>();
    let counts: Vec<usize> = (0..12)
        .map(|value| {
            bench.propose(value).expect("it leads");
            to_2(&bench.take())
        })
        .collect();
    assert_eq!(counts, [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 0, 0]);
    assert_eq!(to_2(&bench.hear(2, 1, has(2, 1, 0))), 2, "the window is open again");
}

/// Where one of several appends is lost, the leader returns to the last entry that the peer is known to have, whether
/// the next append reveals the loss or the check that follows a silence.
#[test]
fn pipelines_resume_after_the_last_known_match_section_10_2_2() {
    for rejected in [2, 3] {
        let mut bench = serving(&[1, 2, 3]);
        for (value, previous) in [(7, 1), (8, 2)] {
            bench.propose(value).expect("it leads");
            assert_eq!(appends(&bench.take())[0], (2, previous, 1));
        }
        assert!(rejected == 2 || appends(&bench.wait(LEASE / 2)).contains(&(2, 3, 0)));
        let sent = bench.hear(2, 1, mismatch(rejected, at(1, 1)));
        assert_eq!(appends(&sent).iter().rfind(|(to, ..)| *to == 2), Some(&(2, 1, 0)));
        assert_eq!(appends(&bench.hear(2, 1, has(1, 1, 0))), [(2, 1, 2)]);
    }
}
