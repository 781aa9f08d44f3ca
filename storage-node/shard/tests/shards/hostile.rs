//! Clients that send requests no correct client would send, and messages between nodes that were changed on the
//! network: a shard refuses them and continues to serve correct clients.
//!
//! Everything here has passed the decoders, which have their own tests.

use std::time::Duration;

use bytes::Bytes;
use holdfast_storage_node_shard::{ClientId, Event};
use holdfast_testkit_random::Prng;
use holdfast_types::block::{Error, Operation};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_wire_protocol::peer::PeerMessage;
use holdfast_wire_protocol::session::{Epoch, Formatted, Instance, Reply, Request, Session, Stamp};

use crate::world::{Cluster, VOLUME_BYTES};

const REQUESTS: u32 = 20_000;
/// Runs with changed messages. A hundred seeds were run when this test was written.
const SEEDS: u64 = 8;
const HONEST: ClientId = ClientId(1);

/// Values from the replies to the hostile clients, to generate requests close to them.
#[derive(Default)]
struct Heard {
    epoch: u64,
    session: u64,
    sequence: u64,
    seen: Position,
    /// Requests that succeeded.
    done: u64,
}

impl Heard {
    fn note(&mut self, replies: &[(ClientId, Reply)]) {
        for (_, reply) in replies {
            match reply {
                Reply::Attached { epoch, session, .. } => {
                    (self.epoch, self.session, self.sequence) = (epoch.0, session.0, 0);
                }
                Reply::Io { seen, result, .. } => {
                    self.seen = *seen;
                    self.done += u64::from(result.is_ok());
                }
                _ => {}
            }
        }
    }

    fn request(&mut self, random: &mut Prng, cluster: &Cluster) -> Request {
        let volume = cluster.volume;
        let epoch = Epoch(random.near(&[self.epoch]));
        let instance = Instance(u128::from(if random.one_in(4) { random.below(4) } else { random.next_u64() }));
        match random.below(32) {
            0 => {
                let holder = "h".repeat(random.below(257) as usize);
                Request::Attach { volume, holder, instance, take_over: random.one_in(2) }
            }
            1 => Request::OpenSession { volume, epoch, instance },
            2 => Request::Detach { volume, epoch, session: None },
            3 => Request::SetFormatted { volume, epoch, formatted: Formatted::Formatting },
            _ => {
                self.sequence += random.below(2);
                let oldest = [self.sequence.saturating_sub(5), self.sequence, 1];
                let stamp = Stamp {
                    epoch,
                    session: Session(random.near(&[self.session])),
                    sequence: random.near(&[self.sequence, self.sequence + 1023, 1 << 63]),
                    oldest: random.near(&oldest),
                };
                let seen = Position {
                    term: Term(random.near(&[self.seen.term.0])),
                    index: LogIndex(random.near(&[self.seen.index.0])),
                };
                Request::Io { volume, stamp, seen, operation: operation(random) }
            }
        }
    }
}

fn operation(random: &mut Prng) -> Operation {
    let offset = random.near(&[0, 512, 4096, 65536, VOLUME_BYTES, VOLUME_BYTES - 512]);
    let length = random.near(&[512, 4096, 1 << 20, 64 << 20, VOLUME_BYTES]);
    match random.below(6) {
        0 => Operation::Read { offset, length: length as u32 },
        1 => Operation::WriteZeroes { offset, length },
        2 => Operation::Discard { offset, length },
        3 => Operation::Flush,
        _ => {
            let length = *random.pick(&[0, 1, 512, 1024, 4096, 8192 + 512, 1 << 20, (1 << 20) + 512]);
            Operation::Write { offset, data: Bytes::from(vec![random.next_u64() as u8; length]) }
        }
    }
}

/// Attaches a correct client at the leader, which is returned with the session.
fn attach(cluster: &mut Cluster, byte: u8) -> (usize, Epoch, Session) {
    let (volume, instance) = (cluster.volume, Instance(1000 + u128::from(byte)));
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    cluster.replies.clear();
    let attach = Request::Attach { volume, holder: "honest".into(), instance, take_over: true };
    cluster.request(leader, HONEST, attach);
    let mut attached = None;
    cluster.run_until("an attachment", |cluster| {
        attached = cluster.replies.iter().find_map(|(client, reply)| match reply {
            Reply::Attached { epoch, session, .. } if *client == HONEST => Some((*epoch, *session)),
            _ => None,
        });
        attached.is_some()
    });
    let (epoch, session) = attached.unwrap();
    (leader, epoch, session)
}

/// Checks that a correct client can attach, write, and read back what it wrote.
fn serves(cluster: &mut Cluster, byte: u8) {
    let (volume, data) = (cluster.volume, Bytes::from(vec![byte; 8192]));
    let (leader, epoch, session) = attach(cluster, byte);
    let write = Operation::Write { offset: 4096, data: data.clone() };
    let read = Operation::Read { offset: 4096, length: 8192 };
    for (sequence, operation, expected) in [(1, write, Bytes::new()), (1 << 63 | 2, read, data)] {
        let stamp = Stamp { epoch, session, sequence, oldest: 1 };
        let seen = Position::default();
        cluster.request(leader, HONEST, Request::Io { volume, stamp, seen, operation });
        let answered = |cluster: &Cluster| {
            cluster.replies.iter().any(|(client, reply)| {
                let of_it = matches!(reply, Reply::Io { sequence: answered, result: Ok(data), .. }
                    if *answered == sequence && *data == expected);
                *client == HONEST && of_it
            })
        };
        cluster.run_until("an answer", answered);
    }
}

#[test]
fn arbitrary_requests_change_nothing_for_other_clients() {
    let mut cluster = Cluster::new();
    serves(&mut cluster, 1);
    let mut random = Prng::new(1);
    let mut heard = Heard::default();
    for number in 0..REQUESTS {
        heard.note(&std::mem::take(&mut cluster.replies));
        let to = random.index(3);
        let to = if random.one_in(4) { to } else { cluster.leader().unwrap_or(to) };
        let client = ClientId(2 + random.below(6));
        let request = heard.request(&mut random, &cluster);
        cluster.request(to, client, request);
        if random.one_in(16) {
            cluster.step(to, vec![Event::ClientClosed(client)]);
        }
        if random.one_in(8) {
            cluster.pass(Duration::from_millis(1));
        }
        if number % 5000 == 4999 {
            serves(&mut cluster, number as u8);
            cluster.restart();
            serves(&mut cluster, !(number as u8));
        }
    }
    assert!(
        heard.epoch > 100 && heard.done > 500,
        "too few requests succeeded: {} attachments, {} done",
        heard.epoch,
        heard.done
    );
}

#[test]
fn each_invalid_write_is_answered_with_its_reason() {
    let mut cluster = Cluster::new();
    let volume = cluster.volume;
    let (leader, epoch, session) = attach(&mut cluster, 1);
    let write = |offset, length| Operation::Write { offset, data: Bytes::from(vec![1; length]) };
    let cases = [
        (1, 1, write(1, 512), Error::Misaligned),
        (2, 1, write(0, (1 << 20) + 512), Error::TooLarge),
        (3, 1, write(VOLUME_BYTES, 512), Error::OutOfRange),
        // The stamp is malformed, and nothing is wrong with the range.
        (4, 5, write(0, 512), Error::Unavailable),
        (2000, 1, write(0, 512), Error::Unavailable),
    ];
    for (sequence, oldest, operation, expected) in cases {
        let stamp = Stamp { epoch, session, sequence, oldest };
        cluster.replies.clear();
        cluster.request(leader, HONEST, Request::Io { volume, stamp, seen: Position::default(), operation });
        let answer = |cluster: &Cluster| {
            cluster.replies.iter().find_map(|(_, reply)| match reply {
                Reply::Io { sequence: answered, result, .. } if *answered == sequence => Some(result.clone()),
                _ => None,
            })
        };
        cluster.run_until("an answer", |cluster| answer(cluster).is_some());
        assert_eq!(answer(&cluster), Some(Err(expected)), "sequence {sequence}, oldest {oldest}");
    }
}

/// Nodes trust each other with the data. Still, a wrong message may only lose its reply, and must not stop the process:
/// a node of another build may have a bug.
#[test]
fn changed_messages_between_nodes_stop_no_process() {
    for seed in 0..SEEDS {
        let mut cluster = Cluster::new();
        serves(&mut cluster, 1);
        let mut random = Prng::new(seed);
        let mut rounds = Prng::new(seed + 1000);
        cluster.on_the_way = Box::new(move |message| {
            if !random.one_in(6) {
                return Some(message);
            }
            let encoded = message.encode();
            let mut meta = encoded.meta.to_vec();
            for _ in 0..1 + random.below(3) {
                if !meta.is_empty() {
                    let at = random.index(meta.len());
                    meta[at] = random.next_u64() as u8;
                }
            }
            if random.one_in(8) {
                meta.truncate(random.index(meta.len() + 1));
            }
            PeerMessage::decode(encoded.kind, Bytes::from(meta), encoded.payload).ok()
        });
        let mut heard = Heard::default();
        for _ in 0..500 {
            heard.note(&std::mem::take(&mut cluster.replies));
            let to = cluster.leader().unwrap_or(0);
            let request = heard.request(&mut rounds, &cluster);
            cluster.request(to, ClientId(2), request);
            cluster.pass(Duration::from_millis(5));
        }
    }
}
