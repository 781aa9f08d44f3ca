//! [`HeldAnswer`]: an answer waits until what it shows is durable, and until no host has anything older of that.

use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Attributes, Change, Node};
use holdfast_wire_share::lease::{Item, Lease};
use holdfast_wire_share::message::{Answer, Call, Reply};

use super::{Connection, Effect, Server};
use crate::bugs;
use crate::tree::Tree;

pub(super) struct HeldAnswer {
    pub connection: Connection,
    effect: Effect,
    /// What it shows.
    items: Vec<Item>,
    awaits_commit: bool,
    awaited_recalls: Vec<u64>,
}

impl<T: Tree> Server<T> {
    /// Answers a query that shows these items and the files in its result.
    pub(super) fn answer_query(
        &mut self,
        connection: Connection,
        index: usize,
        id: u64,
        result: Result<Answer, Errno>,
        mut items: Vec<Item>,
    ) {
        let mut files = files_of(&result);
        // The lease on a file also covers its ACLs, of which this may be one.
        if let (Ok(Answer::Data(_)), [Item::File(node)]) = (&result, &items[..]) {
            files.extend(self.tree.attributes(*node));
        }
        items.extend(files.iter().map(|file| Item::File(file.node)));
        let lease = self.lease(index, &files, &directories_of(&items));
        self.show(connection, index, Effect::Reply(connection, reply(id, result, lease)), items);
    }

    pub(super) fn show(&mut self, connection: Connection, index: usize, effect: Effect, items: Vec<Item>) {
        let awaits_commit =
            items.iter().any(|item| self.batch.changed.contains(item)) && !bugs::SHARE_QUERY_PASSES_COMMIT.is_planted();
        let awaited_recalls = self.recalls.awaited(index, &items);
        if awaits_commit || !awaited_recalls.is_empty() {
            self.held_answers.push(HeldAnswer { connection, effect, items, awaits_commit, awaited_recalls });
        } else {
            self.effects.push(effect);
        }
    }

    /// Answers a write or a change of these items, which may have failed.
    pub(super) fn answer_change(
        &mut self,
        connection: Connection,
        index: usize,
        id: u64,
        call: &Call,
        result: Result<Answer, Errno>,
        items: Vec<Item>,
    ) {
        let lease = match call {
            Call::Change { change, .. } if result.is_ok() && !matches!(change, Change::Append { .. }) => {
                self.lease_after(index, change, files_of(&result), &items)
            }
            _ => None,
        };
        let mut awaited_recalls = self.recalls.awaited(index, &items);
        awaited_recalls.extend(self.recalls.awaited(index, &[Item::Everything]));
        // A former size that arrived after this answer would make the kernel cut the write off its cache.
        if let [file] = &items[..] {
            let earlier =
                self.held_answers.iter().filter(|answer| answer.connection == connection && answer.items.len() > 1);
            awaited_recalls.extend(
                earlier.filter(|answer| answer.items.contains(file)).flat_map(|answer| &answer.awaited_recalls),
            );
        }
        if bugs::SHARE_RECALL_NOT_AWAITED.is_planted() {
            awaited_recalls.clear();
        }
        let effect = Effect::Reply(connection, reply(id, result, lease));
        self.held_answers.push(HeldAnswer { connection, effect, items, awaits_commit: true, awaited_recalls });
    }

    /// The recall of these items passes the held answers, which therefore must not lease them.
    pub(super) fn void_held_leases(&mut self, outdated: &[Item]) {
        if bugs::SHARE_OUTDATED_LEASE_GRANTED.is_planted() {
            return;
        }
        for answer in &mut self.held_answers {
            let Effect::Reply(_, Reply::LeasedAnswer { lease, .. }) = &mut answer.effect else { continue };
            for item in outdated {
                lease.empty_directory.take_if(|directory| item.node() == Some(*directory));
                match item {
                    Item::File(node) => lease.files.retain(|file| file.attributes.node != *node),
                    _ => lease.covers_names &= !answer.items.iter().any(|shown| shown.overlaps(item)),
                }
            }
        }
    }

    pub(super) fn on_answers_durable(&mut self) {
        self.held_answers.iter_mut().for_each(|answer| answer.awaits_commit = false);
        self.release_answers();
    }

    pub(super) fn release_answers(&mut self) {
        let is_due = |answer: &mut HeldAnswer| {
            while answer.awaited_recalls.pop_if(|number| !self.recalls.is_pending(*number)).is_some() {}
            !answer.awaits_commit && answer.awaited_recalls.is_empty()
        };
        self.effects.extend(self.held_answers.extract_if(.., is_due).map(|answer| answer.effect));
    }

    /// The kernel asks for the attributes of a directory after each change in it.
    fn lease_after(
        &mut self,
        index: usize,
        change: &Change,
        mut files: Vec<Attributes>,
        items: &[Item],
    ) -> Option<Lease> {
        // If the change is answered for the second time, another one may have taken the name since.
        let is_named = match (change, files.first()) {
            (Change::Create { parent, name, .. } | Change::Link { parent, name, .. }, Some(file)) => {
                self.tree.lookup(*parent, name).is_ok_and(|named| named.node == file.node)
            }
            _ => false,
        };
        // The items have the file that had the name before this call.
        let is_new_directory =
            |file: &&Attributes| is_named && file.is_directory() && !items.contains(&Item::File(file.node));
        let empty_directory = files.first().filter(is_new_directory).map(|file| file.node);
        let mut directories = directories_of(items);
        files.extend(directories.iter().filter_map(|directory| self.tree.attributes(*directory).ok()));
        directories.extend(empty_directory);
        Some(Lease { covers_names: is_named, empty_directory, ..self.lease(index, &files, &directories)? })
    }
}

fn reply(id: u64, result: Result<Answer, Errno>, lease: Option<Lease>) -> Reply {
    match lease {
        Some(lease) => Reply::LeasedAnswer { id, result, lease },
        None => Reply::Answer { id, result },
    }
}

fn files_of(result: &Result<Answer, Errno>) -> Vec<Attributes> {
    match result {
        Ok(Answer::Attributes(attributes)) => vec![*attributes],
        Ok(Answer::Entries(entries)) => entries.iter().filter_map(|entry| entry.attributes).collect(),
        _ => Vec::new(),
    }
}

fn directories_of(items: &[Item]) -> Vec<Node> {
    items.iter().filter(|item| !matches!(item, Item::File(_))).filter_map(Item::node).collect()
}
