//! [`Model`]: the volume as its leader sees it.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_types::block::{Error, Geometry, Operation};
use holdfast_types::id::VolumeId;
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_wire_protocol::session::{Epoch, Formatted, Instance, Refusal, Reply, Request, Session};

pub const SIZE: u64 = 4 << 20;

pub fn volume() -> VolumeId {
    VolumeId::from_bytes([0xab; 16]).unwrap()
}

pub struct Model {
    pub leader: Option<usize>,
    pub term: u64,
    pub index: u64,
    pub holder: Option<String>,
    pub epoch: u64,
    pub session: u64,
    instance: Option<Instance>,
    answered: BTreeSet<u64>,
    low: u64,
    pub data: Vec<u8>,
    /// How often a mutation took effect.
    pub applied: u64,
    /// Number of closed connections that had sent a request.
    pub users_disconnected: usize,
    /// Writes fail for lack of space.
    pub is_full: bool,
    /// The leader carries out requests, but sends no answers.
    pub loses_answers: bool,
}

impl Model {
    pub(crate) fn new() -> Model {
        Model {
            leader: Some(0),
            term: 5,
            index: 0,
            holder: None,
            epoch: 0,
            session: 0,
            instance: None,
            answered: BTreeSet::new(),
            low: 1,
            data: vec![0; SIZE as usize],
            applied: 0,
            users_disconnected: 0,
            is_full: false,
            loses_answers: false,
        }
    }

    pub(crate) fn geometry(&self) -> Geometry {
        Geometry::new(self.data.len() as u64, 512).unwrap()
    }

    fn open_session(&mut self, instance: Instance) {
        if self.instance != Some(instance) {
            self.session += 1;
            self.instance = Some(instance);
            self.answered.clear();
            self.low = 1;
        }
    }

    /// Does the same as `attach --take-over` on another host.
    pub fn take_over(&mut self, holder: &str) {
        self.epoch += 1;
        self.session += 1;
        self.instance = None;
        self.holder = Some(holder.into());
    }

    fn attached(&self, instance: Instance) -> Reply {
        Reply::Attached {
            volume: volume(),
            instance,
            epoch: Epoch(self.epoch),
            session: Session(self.session),
            geometry: self.geometry(),
            formatted: Formatted::None,
        }
    }

    pub(crate) fn serve(&mut self, request: Request) -> Reply {
        let stale = |epoch| Reply::Refused { volume: volume(), instance: None, reason: Refusal::Stale { epoch } };
        self.index += 1;
        match request {
            Request::Attach { holder, instance, take_over, .. } => {
                if self.instance != Some(instance) {
                    if let Some(present_holder) =
                        self.holder.clone().filter(|present_holder| *present_holder != holder && !take_over)
                    {
                        let reason = Refusal::AttachedElsewhere { holder: present_holder, epoch: Epoch(self.epoch) };
                        return Reply::Refused { volume: volume(), instance: Some(instance), reason };
                    }
                    self.epoch += 1;
                    self.holder = Some(holder);
                    self.open_session(instance);
                }
                self.attached(instance)
            }
            Request::OpenSession { epoch, instance, .. } => {
                if epoch.0 != self.epoch || self.holder.is_none() {
                    let reason = Refusal::Stale { epoch };
                    return Reply::Refused { volume: volume(), instance: Some(instance), reason };
                }
                self.open_session(instance);
                self.attached(instance)
            }
            Request::Detach { epoch, .. } if epoch.0 == self.epoch => {
                self.holder = None;
                Reply::Detached { volume: volume(), epoch }
            }
            Request::Detach { epoch, .. } | Request::SetFormatted { epoch, .. } => stale(epoch),
            Request::Local { .. } => unreachable!("it has no reply, so the node has dropped it"),
            Request::Lead { .. } => Reply::Leading { volume: volume(), term: Term(self.term) },
            Request::Io { stamp, operation, .. } => {
                let current = stamp.epoch.0 == self.epoch && stamp.session.0 == self.session && self.holder.is_some();
                let result = match operation {
                    _ if !current => Err(Error::Fenced),
                    Operation::Write { .. } if self.is_full => Err(Error::NoSpace),
                    _ => Ok(self.io(stamp.sequence, stamp.oldest, operation)),
                };
                let seen = Position { term: Term(self.term), index: LogIndex(self.index) };
                Reply::Io { volume: volume(), session: stamp.session, sequence: stamp.sequence, seen, result }
            }
        }
    }

    fn io(&mut self, sequence: u64, oldest: u64, operation: Operation) -> Bytes {
        let (offset, data) = match operation {
            Operation::Read { offset, length } => {
                return Bytes::copy_from_slice(&self.data[offset as usize..][..length as usize]);
            }
            Operation::Flush => return Bytes::new(),
            Operation::Write { offset, data } => (offset, data),
            Operation::WriteZeroes { offset, length } | Operation::Discard { offset, length } => {
                (offset, Bytes::from(vec![0; length as usize]))
            }
        };
        self.low = self.low.max(oldest);
        if sequence >= self.low && self.answered.insert(sequence) {
            self.data[offset as usize..][..data.len()].copy_from_slice(&data);
            self.applied += 1;
        }
        Bytes::new()
    }
}
