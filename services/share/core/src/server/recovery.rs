//! The start of a server: it completes or takes back what its predecessor has begun. It may crash at any step of that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use holdfast_wire_share::lease::Item;

use super::leases::{Leases, TERM_AT_SERVER};
use super::sessions::Session;
use super::{Batch, Failed, HiddenLinks, Locks, Recalls, Server, checked};
use crate::bugs;
use crate::record::{Intent, Record, SESSIONS_MAX, Slot};
use crate::tree::Tree;

impl<T: Tree> Server<T> {
    /// Everything in `tree` is durable, as after a mount.
    ///
    /// # Errors
    /// The tree has failed, or has a record that this version cannot read.
    pub fn start(mut tree: T, volume: u128) -> Result<Server<T>, Failed> {
        let mut server = Server {
            hidden_links: HiddenLinks::new(tree.kept()?.into_iter().collect()),
            tree,
            volume,
            sessions: BTreeMap::new(),
            admissions: BTreeMap::new(),
            latest_epoch: 0,
            connections: BTreeMap::new(),
            queue: VecDeque::new(),
            shortage: None,
            batch: Batch::default(),
            locks: Locks::default(),
            now: Duration::ZERO,
            leasing_connections: BTreeSet::new(),
            recalls: Recalls::default(),
            held_answers: Vec::new(),
            needs_upkeep: false,
            has_silent_session: false,
            effects: Vec::new(),
        };
        for index in 0..SESSIONS_MAX {
            let Some(bytes) = server.tree.record(index)? else {
                server.write_record(index)?;
                continue;
            };
            let (record, grant) = Record::decode(&bytes).ok_or(Failed::Record(index))?;
            if record.session.is_some() {
                server.sessions.insert(index, Session::new(record, Leases::new(None, TERM_AT_SERVER)));
            }
            if grant.volume == volume {
                server.latest_epoch = server.latest_epoch.max(grant.latest_epoch);
                server.admissions.extend(grant.admission.map(|admission| (index, admission)));
            }
        }
        let indexes: Vec<usize> = server.sessions.keys().copied().collect();
        for index in &indexes {
            server.complete(*index)?;
        }
        // Only now: a record that is written forgets its appends, and another one may need the same file cut further.
        for index in indexes {
            server.sessions.retain(|other, session| *other != index || session.record.volume == volume);
            server.write_record(index)?;
        }
        for index in server.sessions.keys().copied().collect::<Vec<_>>() {
            server.recall(index, vec![Item::Everything]);
        }
        server.commit()?;
        Ok(server)
    }

    fn complete(&mut self, index: usize) -> Result<(), Failed> {
        for (number, slot) in self.record_mut(index).slots.into_iter().enumerate() {
            let Some(size_bytes) = slot.appends_at else { continue };
            if !bugs::SHARE_APPEND_NOT_CUT_BACK.is_planted() {
                self.cut_back(slot.node, size_bytes)?;
            }
            self.record_mut(index).slots[number] = Slot::default();
        }
        let Some((ticket, intent)) = self.record_mut(index).begun.take() else { return Ok(()) };
        let done = match intent {
            Intent::Name { parent, name, before } => {
                let now = checked(self.named(parent, &name))?.ok().flatten().map(|attributes| attributes.node);
                (now != before).then(|| now.unwrap_or_default())
            }
            Intent::Repeat(change) => {
                checked(self.tree.change(&change))?.ok().map(|()| change.file().unwrap_or_default())
            }
        };
        if let Some(node) = done {
            self.record_mut(index).slots[usize::from(ticket.slot)] =
                Slot { sequence: ticket.sequence, node, appends_at: None };
        }
        Ok(())
    }
}
