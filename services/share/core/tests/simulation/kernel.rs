//! [`Kernel`]: the requests of a host's processes, and its caches of names and attributes for the one directory.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use holdfast_attach_fuse::tree::{Answer, Operation, Request, Shown};
use holdfast_attach_share::KernelReply;
use holdfast_wire_share::Name;
use holdfast_wire_share::file::{Attributes, Node, Query};

#[derive(Default)]
pub struct Kernel {
    pub now: Duration,
    pub requests: VecDeque<Request>,
    unanswered: BTreeMap<u64, Operation>,
    /// Those that their processes have not seen.
    answers: BTreeMap<u64, Answer>,
    last_unique: u64,
    names: BTreeMap<Name, (Option<Node>, Duration)>,
    files: BTreeMap<Node, (Attributes, Duration)>,
}

impl Kernel {
    pub fn cached_name(&self, name: &Name) -> Option<Option<Node>> {
        self.names.get(name).filter(|(_, until)| self.now < *until).map(|(node, _)| *node)
    }

    pub fn cached_file(&self, node: Node) -> Option<Attributes> {
        self.files.get(&node).filter(|(_, until)| self.now < *until).map(|(attributes, _)| *attributes)
    }

    pub fn submit(&mut self, operation: Operation) -> u64 {
        self.last_unique += 1;
        self.unanswered.insert(self.last_unique, operation.clone());
        self.requests.push_back(Request { unique: self.last_unique, operation });
        self.last_unique
    }

    pub fn take_answer(&mut self, unique: u64) -> Option<Answer> {
        self.answers.remove(&unique)
    }

    /// A second reply to a request is ignored.
    pub fn reply(&mut self, KernelReply { unique, answer, validity }: KernelReply) {
        let Some(operation) = self.unanswered.remove(&unique) else { return };
        let shown = if let Answer::Entry(shown) | Answer::Attributes(shown) = answer { Some(shown) } else { None };
        if let Some(Shown { attributes, is_cached }) = shown {
            let until = if is_cached { validity.attributes_until } else { Duration::ZERO };
            self.files.insert(attributes.node, (attributes, until));
        }
        if let Operation::Query { query: Query::Lookup { name, .. }, .. } = &operation {
            self.names.insert(name.clone(), (shown.map(|shown| shown.attributes.node), validity.names_until));
        }
        for (_, name) in changed_names(&operation) {
            self.names.remove(name);
        }
        self.answers.insert(unique, answer);
    }

    /// Returns whether it has ended. A change of a name keeps the directory locked.
    pub fn notify(&mut self, notification: &Answer) -> bool {
        match notification {
            Answer::DropName(..) if self.unanswered.values().any(|operation| !changed_names(operation).is_empty()) => {
                return false;
            }
            Answer::DropName(_, name) => _ = self.names.remove(name),
            Answer::ExpireAttributes(node) | Answer::DropPages(node) | Answer::GrowFile(node, _) => {
                _ = self.files.remove(node)
            }
            other => panic!("{other:?} is no notification"),
        }
        true
    }
}

fn changed_names(operation: &Operation) -> Vec<(Node, &Name)> {
    if let Operation::Change(change) | Operation::Create { change, .. } = operation {
        change.names()
    } else {
        Vec::new()
    }
}
