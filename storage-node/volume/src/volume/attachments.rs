//! Which holders have a volume attached, in which epochs, and their open sessions.
//!
//! Every holder has an epoch of its own, also while several share the volume. So a holder that leaves and returns has a
//! new number, and nothing that is left of its former attachment can touch the new one.
//!
//! Invariants:
//! 1. An exclusive attachment is the only one. There are at most [`HOLDERS_MAX`] shared ones, of different holders.
//! 2. `epoch` and `session` only rise, and no attachment has a higher one.
//! 3. An epoch that has ended never opens again.

use std::collections::VecDeque;

use holdfast_types::block::HOLDERS_MAX;
use holdfast_wire_protocol::session::{Epoch, Instance, Session};

use super::Outcome;
use crate::name::Name;
use crate::window::Window;

/// The number of instances remembered after their session closed, so that a late duplicate of their `Attach` or
/// `OpenSession` is not taken for a new request. A duplicate that arrives after this many later sessions would be. That
/// is practically impossible: a client repeats a request within seconds, while a session lasts as long as a process.
pub const FORMER_INSTANCES_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attachments {
    /// The latest epoch granted, also after it ended; 0 before the first. Raised by every attachment.
    pub epoch: Epoch,
    /// The latest session opened, also after it was closed; 0 before the first. Raised by every new session.
    pub session: Session,
    /// The present attachments, in the order of their epochs.
    pub open: Vec<Attachment>,
    /// Instances of closed sessions, the latest last, without duplicates; at most [`FORMER_INSTANCES_MAX`]. Those that a
    /// shared attachment has outlived are kept with it instead.
    pub former: VecDeque<Instance>,
}

/// A holder that has the volume attached, and its open session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub holder: Name,
    pub access: Access,
    pub epoch: Epoch,
    pub session: Session,
    /// The instance that opened the session.
    pub instance: Instance,
    pub window: Window,
    /// The instances of its closed sessions if it is shared, so that a holder that restarts often does not make the
    /// volume forget those of another.
    pub(crate) former: VecDeque<Instance>,
}

/// What a holder may do, and whether others may have the volume attached at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    #[default]
    Exclusive,
    Writer,
    Reader,
}

impl Access {
    pub fn is_shared(self) -> bool {
        self != Access::Exclusive
    }
}

impl Attachment {
    fn attached(&self) -> Outcome {
        Outcome::Attached { epoch: self.epoch, session: self.session }
    }

    fn attached_elsewhere(&self) -> Outcome {
        Outcome::AttachedElsewhere { holder: self.holder.clone(), epoch: self.epoch }
    }
}

impl Attachments {
    pub fn get(&self, epoch: Epoch) -> Option<&Attachment> {
        self.open.iter().find(|attachment| attachment.epoch == epoch)
    }

    pub fn get_mut(&mut self, epoch: Epoch) -> Option<&mut Attachment> {
        self.open.iter_mut().find(|attachment| attachment.epoch == epoch)
    }

    pub fn is_shared(&self) -> bool {
        self.open.first().is_some_and(|attachment| attachment.access.is_shared())
    }

    /// Whether the invariants hold.
    pub fn is_valid(&self) -> bool {
        let is_valid = |(position, attachment): (usize, &Attachment)| {
            let is_unlike = |earlier: &Attachment| {
                earlier.epoch < attachment.epoch
                    && earlier.session != attachment.session
                    && earlier.holder != attachment.holder
            };
            let is_latest = (attachment.epoch, attachment.session) == (self.epoch, self.session);
            (attachment.access.is_shared() || self.open.len() == 1 && is_latest && attachment.former.is_empty())
                && (Epoch(1)..=self.epoch).contains(&attachment.epoch)
                && (attachment.epoch.0..=self.session.0).contains(&attachment.session.0)
                && attachment.former.len() <= FORMER_INSTANCES_MAX
                && self.open[..position].iter().all(is_unlike)
        };
        self.session.0 >= self.epoch.0
            && self.former.len() <= FORMER_INSTANCES_MAX
            && self.open.len() <= HOLDERS_MAX
            && self.open.iter().enumerate().all(is_valid)
    }

    /// A holder that lost its own state, because its Kubernetes node restarted, attaches its volume again without
    /// `take_over`. The former epoch is fenced in any case. Only *another* holder needs `take_over`.
    pub fn attach(&mut self, holder: Name, instance: Instance, take_over: bool) -> Outcome {
        if let Some(answer) = self.known_instance(instance) {
            return answer;
        }
        if let Some(other) = self.open.iter().rfind(|attachment| attachment.holder != holder && !take_over) {
            return other.attached_elsewhere();
        }
        self.end(|_| true);
        self.grant(holder, Access::Exclusive, instance)
    }

    pub fn attach_shared(&mut self, holder: Name, instance: Instance, read_only: bool) -> Outcome {
        if let Some(answer) = self.known_instance(instance) {
            return answer;
        }
        if let Some(exclusive) = self.open.first().filter(|attachment| !attachment.access.is_shared()) {
            return exclusive.attached_elsewhere();
        }
        if self.open.iter().filter(|attachment| attachment.holder != holder).count() >= HOLDERS_MAX {
            return Outcome::TooManyHolders;
        }
        self.end(|attachment| attachment.holder == holder);
        self.grant(holder, if read_only { Access::Reader } else { Access::Writer }, instance)
    }

    pub fn open_session(&mut self, epoch: Epoch, instance: Instance) -> Outcome {
        let stale = Outcome::Stale { epoch: self.epoch };
        let Some(position) = self.open.iter().position(|attachment| attachment.epoch == epoch) else { return stale };
        match self.known_instance(instance) {
            Some(_) if self.open[position].instance == instance => return self.open[position].attached(),
            Some(_) => return stale,
            None => {}
        }
        self.session.0 += 1;
        let attachment = &mut self.open[position];
        let closed = std::mem::replace(&mut attachment.instance, instance);
        (attachment.session, attachment.window) = (self.session, Window::new());
        remember(if attachment.access.is_shared() { &mut attachment.former } else { &mut self.former }, closed);
        attachment.attached()
    }

    pub fn detach(&mut self, epoch: Epoch) -> Outcome {
        if self.get(epoch).is_none() && (epoch != self.epoch || epoch == Epoch(0)) {
            return Outcome::Stale { epoch: self.epoch };
        }
        self.end(|attachment| attachment.epoch == epoch);
        Outcome::Detached
    }

    /// Repeats the answer to an instance that was answered before; `None` for a new instance.
    fn known_instance(&self, instance: Instance) -> Option<Outcome> {
        if let Some(attachment) = self.open.iter().find(|attachment| attachment.instance == instance) {
            return Some(attachment.attached());
        }
        let mut former = self.open.iter().flat_map(|attachment| &attachment.former).chain(&self.former);
        former.any(|closed| *closed == instance).then_some(Outcome::Stale { epoch: self.epoch })
    }

    fn grant(&mut self, holder: Name, access: Access, instance: Instance) -> Outcome {
        self.epoch.0 += 1;
        self.session.0 += 1;
        let (epoch, session, window, former) = (self.epoch, self.session, Window::new(), VecDeque::new());
        self.open.push(Attachment { holder, access, epoch, session, instance, window, former });
        Outcome::Attached { epoch, session }
    }

    fn end(&mut self, has_to_end: impl Fn(&Attachment) -> bool) {
        for ended in self.open.extract_if(.., |attachment| has_to_end(attachment)) {
            remember(&mut self.former, ended.instance);
        }
    }
}

fn remember(former: &mut VecDeque<Instance>, closed: Instance) {
    if former.len() == FORMER_INSTANCES_MAX {
        former.pop_front();
    }
    former.push_back(closed);
}
