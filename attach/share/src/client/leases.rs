//! Leases fill the cache, the cache answers the kernel, and recalls empty both.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_attach_fuse::tree::{Answer, Shown, Validity};
use holdfast_wire_share::file::{ACCESS_ACL, Attributes, Change, Entry, Node, Query, is_acl_name};
use holdfast_wire_share::lease::{Item, Lease, TERM};
use holdfast_wire_share::message::{Answer as WireAnswer, Request};
use holdfast_wire_share::{Errno, Name};

use super::{Client, Notified};
use crate::state::Work;

/// The recalls of the present connection that are not confirmed yet, by their numbers.
pub(super) type Recalls = BTreeMap<u64, Recall>;

#[derive(Debug, Default)]
pub(super) struct Recall {
    /// The notifications that the driver has not finished.
    notifications: usize,
    /// When the kernel has dropped by itself what no notification can take from it.
    expired_at: Duration,
}

impl Client {
    pub(super) fn recall_deadline(&self) -> Option<Duration> {
        self.recalls.values().filter(|recall| recall.notifications == 0).map(|recall| recall.expired_at).min()
    }

    /// To be called before the answer of the call is used.
    pub(super) fn on_lease(&mut self, id: u64, result: &Result<WireAnswer, Errno>, lease: Lease) {
        let Some(sent) = self.progress.sent.get(&id).filter(|_| !self.options.cached_for.is_zero()) else { return };
        self.cache.ends_at = self.cache.ends_at.max(sent.sent_at + TERM);
        lease.files.iter().for_each(|file| self.cache.insert_file(*file));
        if let Some(node) = lease.empty_directory {
            self.cache.insert_empty_directory(node);
        }
        let Some(call) = self.state.calls.get(&id) else { return };
        match (&call.work, named_by(&call.work), result) {
            (Work::Query { query: Query::Xattr { node, name }, .. }, _, Ok(WireAnswer::Data(acl)))
                if &**name == ACCESS_ACL && !lease.files.is_empty() =>
            {
                self.cache.insert_access_acl(*node, acl.clone());
            }
            _ if !lease.covers_names => {}
            (_, Some((parent, name)), Ok(WireAnswer::Attributes(file))) => {
                self.cache.insert_name(parent, name, Some(file.node), self.now);
            }
            (_, Some((parent, name)), Err(Errno::NOENT)) => self.cache.insert_name(parent, name, None, self.now),
            (Work::Query { query: Query::ReadDirectory { node, .. }, .. }, _, Ok(WireAnswer::Entries(entries))) => {
                for (name, file) in entries.iter().filter_map(named_file) {
                    self.cache.insert_name(*node, &name, Some(file.node), self.now);
                }
            }
            _ => {}
        }
    }

    pub(super) fn on_recall(&mut self, number: u64, items: Vec<Item>) {
        let mut recall = Recall::default();
        for item in items {
            let is_in_kernel = self.cache.on_recall(&item, self.now);
            recall.notifications += usize::from(is_in_kernel);
            match item {
                Item::File(node) => {
                    self.pages.on_changed_elsewhere(node);
                    self.end_new_file(node);
                    if is_in_kernel {
                        let until = self.cache.named_in_kernel_until(node);
                        self.notify(
                            Answer::ExpireAttributes(node),
                            Notified::Recall { number, if_unknown_until: until },
                        );
                    }
                }
                Item::Name(parent, name) if is_in_kernel => {
                    self.notify(
                        Answer::DropName(parent, name),
                        Notified::Recall { number, if_unknown_until: Duration::ZERO },
                    );
                }
                Item::Name(..) => {}
                // These names are still right, and dropping one would unmount what is mounted there.
                Item::Names(node) => recall.expired_at = recall.expired_at.max(self.cache.names_in_kernel_until(node)),
                Item::Everything => recall.expired_at = self.former_term_ends_at,
            }
        }
        self.recalls.insert(number, recall);
        self.confirm_recalls();
    }

    pub(super) fn on_recall_notified(&mut self, number: u64, expired_at: Duration) {
        let recall = self.recalls.get_mut(&number).expect("its notifications end with it");
        recall.notifications -= 1;
        recall.expired_at = recall.expired_at.max(expired_at);
        self.confirm_recalls();
    }

    pub(super) fn confirm_recalls(&mut self) {
        let is_done = |_: &u64, recall: &mut Recall| recall.notifications == 0 && recall.expired_at <= self.now;
        for (number, _) in self.recalls.extract_if(.., is_done).collect::<Vec<_>>() {
            self.report_open_files();
            self.effects.requests.push(Request::Recalled { number });
        }
    }

    /// Reports the files that were opened under a lease, so that the server keeps them.
    pub(super) fn report_open_files(&mut self) {
        for node in std::mem::take(&mut self.unreported_files) {
            self.reported_files.insert(node);
            self.effects.requests.push(Request::Reopen { node });
        }
    }

    pub(super) fn forget_leases(&mut self) {
        self.former_term_ends_at = self.former_term_ends_at.max(std::mem::take(&mut self.cache.ends_at));
        self.cache.remove(&Item::Everything);
        self.recalls.clear();
        self.notifications.retain(|_, notified| !matches!(notified, Notified::Recall { .. }));
        self.reported_files.clear();
        self.unreported_files.clear();
    }

    /// What the server would answer to a query or an open that waits for no write.
    pub(super) fn cached_answer(&mut self, order: u64) -> Option<Result<WireAnswer, Errno>> {
        if !self.cache.may_answer(self.now) {
            return None;
        }
        let call = &self.state.calls[&order];
        match &call.work {
            Work::Query { query: Query::Lookup { parent, name }, .. } => {
                Some(self.cache.look_up(*parent, name, self.now)?.map(WireAnswer::Attributes).ok_or(Errno::NOENT))
            }
            Work::Query { query: Query::Attributes { node }, .. } => {
                Some(Ok(WireAnswer::Attributes(self.cache.file(*node)?.attributes)))
            }
            Work::Query { query: Query::Xattr { node, name }, .. } if is_acl_name(name) => {
                Some(self.cache.acl(*node, name)?.map(WireAnswer::Data).ok_or(Errno::NODATA))
            }
            Work::Open if self.progress.removals.is_empty() => {
                let attributes = self.cache.file(call.file()?)?.attributes;
                if !self.reported_files.contains(&attributes.node) {
                    self.unreported_files.insert(attributes.node);
                }
                Some(Ok(WireAnswer::Attributes(attributes)))
            }
            _ => None,
        }
    }

    /// Decides how long the kernel may keep this answer.
    pub(super) fn lend(&mut self, work: &Work, answer: &Answer) -> Validity {
        let latest = self.now + self.options.cached_for;
        // A server of version 1 recalls nothing, so the kernel keeps everything but missing names for a fixed time.
        if !self.has_version_2 {
            let until = if *answer == Answer::Missing { Duration::ZERO } else { latest };
            return Validity { names_until: until, attributes_until: until };
        }
        let may_keep = match (work, named_by(work), answer) {
            (_, Some((parent, name)), Answer::Missing) => self.cache.lend_name(parent, name, None, self.now),
            (
                _,
                Some((parent, name)),
                Answer::Entry(Shown { attributes, .. }) | Answer::Created(Shown { attributes, .. }, _),
            ) => self.cache.lend_name(parent, name, Some(attributes), self.now),
            (Work::Query { query: Query::ReadDirectory { node, .. }, .. }, _, Answer::Entries { entries, .. }) => {
                let mut files = entries.iter().filter_map(named_file);
                files.all(|(name, file)| self.cache.lend_name(*node, &name, Some(&file), self.now))
            }
            (Work::Query { .. }, _, Answer::Attributes(_)) => true,
            _ => false,
        };
        let until = if may_keep { self.cache.ends_at.min(latest) } else { Duration::ZERO };
        // A notification voids the attributes on their way to the kernel only in the reply to a query.
        let attributes_until = if matches!(work, Work::Query { .. }) { until } else { Duration::ZERO };
        Validity { names_until: until, attributes_until }
    }
}

/// The name whose file the answer shows.
fn named_by(work: &Work) -> Option<(Node, &Name)> {
    match work {
        Work::Query { query: Query::Lookup { parent, name }, .. }
        | Work::Change { change: Change::Create { parent, name, .. } | Change::Link { parent, name, .. }, .. } => {
            Some((*parent, name))
        }
        _ => None,
    }
}

fn named_file(entry: &Entry) -> Option<(Name, Attributes)> {
    Some((Name::try_from(entry.name.clone()).ok()?, entry.attributes?))
}
