//! Directives for what the leader of the metadata group does by itself: intents for nodes, and upkeep.

use std::fmt::Write;

use datadriven::TestCase;
use holdfast_storage_node_metadata::catalogue::Member;
use holdfast_storage_node_metadata::command::ReplaceReplica;
use holdfast_storage_node_metadata::intent::{Action, Control, Intent, IntentReply, IntentResult};
use holdfast_storage_node_metadata::spec::Description;
use holdfast_storage_node_metadata::{Command, executor, upkeep};

use super::{Script, argument, optional};

impl Script {
    /// A node answers the intent of a volume that `matches`. `from` is the node that answers, if it is not the one that
    /// the intent was for.
    pub(crate) fn answer(
        &mut self,
        case: &mut TestCase,
        matches: impl Fn(&Action) -> bool,
        result: IntentResult,
    ) -> String {
        let volume = self.volume(&argument::<String>(case, "volume"));
        let name: String = argument(case, "node");
        let from: Option<String> = optional(case, "from");
        let (node, from) = (self.node(&name), self.node(from.as_deref().unwrap_or(&name)));
        let due = executor::due(self.catalogue());
        let desired = |i: &&Intent| i.node == node && i.action.group().volume == volume && matches(&i.action);
        let Some(intent) = due.iter().find(desired) else { return "nothing is due\n".into() };
        let reply = IntentReply { generation: intent.generation, action: intent.action.clone(), result };
        match executor::on_reply(self.catalogue(), from, &reply) {
            None => "ignored\n".into(),
            Some(command) => self.apply(command),
        }
    }

    /// Prints the intents that nodes have to carry out.
    pub(crate) fn show_due(&self) -> String {
        let mut out = String::new();
        for intent in executor::due(self.catalogue()) {
            let control = Control::Intent(intent.clone());
            assert_eq!(Control::decode(&control.encode()).expect("its own encoding"), control);
            let what = describe(&intent.action);
            writeln!(out, "{} generation {}: {what}", intent.node, intent.generation).expect("memory");
        }
        self.named(if out.is_empty() { "nothing\n".into() } else { out })
    }

    /// Prints and applies the next command that the leader finds due.
    pub(crate) fn upkeep(&mut self) -> String {
        let fresh = self.replica(self.next_replica + 1);
        let Some(command) = upkeep::next(self.catalogue(), &self.observations, fresh) else {
            return "nothing\n".into();
        };
        let what = match &command {
            Command::ReplaceReplica(replace) => {
                self.next_replica += 1;
                self.describe_replacement(replace)
            }
            Command::SetNodeState(set) => format!("{} is {:?}\n", set.node, set.state),
            Command::SetDiskState(set) => format!("{} is {:?}\n", set.disk, set.state),
            Command::ForgetVolume(forget) => format!("{} is forgotten\n", self.catalogue().volume_label(forget.volume)),
            other => panic!("{other:?}"),
        };
        self.named(what) + &self.apply(command)
    }

    fn describe_replacement(&self, replace: &ReplaceReplica) -> String {
        let what = self.catalogue().volume_label(replace.volume);
        let new = replace.new.map(|Member { replica, node, disk }| format!("{replica} on {node} {disk}"));
        match (replace.old, new, replace.instead_of) {
            (_, Some(new), Some(given_up)) => format!("{what}: {new} is added instead of {given_up}\n"),
            (Some(old), Some(new), None) => format!("{what}: {old} is replaced by {new}\n"),
            (None, Some(new), None) => format!("{what}: {new} is added\n"),
            (Some(old), None, _) => format!("{what}: {old} is removed\n"),
            (None, None, _) => panic!("{replace:?}"),
        }
    }
}

fn describe(action: &Action) -> String {
    match action {
        Action::CreateReplica(create) => format!("create {} on {} {}", create.replica, create.disk, create.size_bytes),
        Action::DeleteReplica(delete) => format!("delete {} on {}", delete.replica, delete.disk),
        Action::ResizeGroup(resize) => format!("resize {} to {}", resize.group, resize.size_bytes),
        Action::DescribeGroup(describe) => {
            let Description { replicas, limits, founding_bytes, .. } = describe.description;
            let limited = match limits.write_iops {
                0 => String::new(),
                iops => format!(", {iops} writes a second"),
            };
            let group = describe.group;
            format!("describe {group}: {replicas} replicas, created with {founding_bytes} bytes{limited}")
        }
        Action::CreateMetadataReplica(create) => {
            format!("create the metadata replica {} on {}", create.replica, create.disk)
        }
        Action::CancelChange(cancel) => format!("{} gives up {}", cancel.former.group, cancel.new),
        Action::GoOnWithout(lost) => format!("{} goes on without {}", lost.group, lost.replica),
        Action::ChangeMembers(change) => {
            let voters: Vec<String> = change.voters.iter().map(|(id, _)| id.to_string()).collect();
            format!("change the members of {} to {}", change.group, voters.join(" "))
        }
    }
}
