//! The forms of actions: their fields, the checks of what was typed, and what the action will do. No I/O.

mod effect;
mod fields;
mod page;
mod parse;

use holdfast_service_names::{S3_POOL, SHARE_POOL, pool_of};
use holdfast_views::{Node, Volume, VolumeState};

pub use page::{form, review};

use crate::action::Kind;
use crate::console::Detail;
use crate::inventory::{Backup, Claim, Inventory};
use crate::query::{Query, node_path, volume_path};
use crate::state::State;
use crate::viewer::Viewer;

/// What an action is about.
#[derive(Clone, Debug)]
pub enum Subject {
    Nothing,
    Volume { volume: Box<Volume>, claim: Option<Claim> },
    Backup(Backup),
    Node(Node),
}

pub struct Form<'a> {
    pub kind: Kind,
    pub subject: &'a Subject,
    /// Of the volume, if the subject is one.
    pub detail: Option<&'a Detail>,
    /// The values of the form's address, which name the subject.
    pub query: &'a Query,
    /// What was typed; empty at first.
    pub values: &'a Query,
    pub state: &'a State,
    pub inventory: &'a Inventory,
    pub viewer: &'a Viewer,
    pub is_kubernetes: bool,
}

impl Subject {
    /// `None`: it does not exist, or the viewer may not see it. Volumes, claims and nodes are named by their
    /// identifiers, so that a form that was left open never concerns a later one of the same name.
    pub fn find(kind: Kind, query: &Query, state: &State, inventory: &Inventory, viewer: &Viewer) -> Option<Subject> {
        match kind {
            Kind::Create => Some(Subject::Nothing),
            Kind::Restore => {
                let backup = inventory.backups.get(query.get("backup"))?;
                viewer.backups.includes(backup.namespace.as_deref()).then(|| Subject::Backup(backup.clone()))
            }
            Kind::ReplaceDisk | Kind::Drain | Kind::CancelDrain => {
                let node = state.nodes.iter().find(|node| node.id == query.get("node"));
                node.filter(|_| viewer.sees_cluster).cloned().map(Subject::Node)
            }
            _ => {
                let volume = &state.volumes.get(query.get("volume"))?.volume;
                let claim = inventory.claim_of(volume).cloned();
                let is_reviewed =
                    query.raw("claim").is_none_or(|uid| claim.as_ref().is_some_and(|claim| claim.uid == uid));
                let is_visible = viewer.volumes.includes(inventory.namespace_of(volume));
                (is_reviewed && is_visible).then(|| Subject::Volume { volume: Box::new(volume.clone()), claim })
            }
        }
    }

    pub fn namespace(&self) -> Option<&str> {
        match self {
            Subject::Volume { claim, .. } => claim.as_ref().map(|claim| &*claim.namespace),
            Subject::Backup(backup) => backup.namespace.as_deref(),
            Subject::Nothing | Subject::Node(_) => None,
        }
    }

    /// The address of its page.
    pub fn address(&self) -> String {
        match self {
            Subject::Nothing => "/volumes".to_owned(),
            Subject::Volume { volume, .. } => volume_path(&volume.name),
            Subject::Backup(_) => "/backups".to_owned(),
            Subject::Node(node) => node_path(&node.name),
        }
    }

    /// Whether the action can concern it. The size and the life of a service's volume belong to that service.
    pub fn offers(&self, kind: Kind, is_kubernetes: bool) -> bool {
        let Subject::Volume { volume, claim } = self else {
            return matches!(
                (self, kind),
                (Subject::Nothing, Kind::Create)
                    | (Subject::Backup(_), Kind::Restore)
                    | (Subject::Node(_), Kind::ReplaceDisk | Kind::Drain | Kind::CancelDrain)
            );
        };
        let (pool, has_owner) = (pool_of(&volume.labels), claim.is_some() || !is_kubernetes);
        let is_plain = pool.is_none() || (is_kubernetes && pool == Some(SHARE_POOL));
        let is_offered = match kind {
            Kind::Replicas => true,
            Kind::Limits => pool.is_none(),
            Kind::Snapshot | Kind::DeleteSnapshot | Kind::BackUp => has_owner && pool != Some(S3_POOL),
            Kind::Clone | Kind::Grow | Kind::Delete => has_owner && is_plain,
            Kind::Class => claim.is_some() && is_plain,
            Kind::Create | Kind::Restore | Kind::ReplaceDisk | Kind::Drain | Kind::CancelDrain => false,
        };
        is_offered && volume.state != VolumeState::Deleting
    }
}

impl Form<'_> {
    /// The name by which people know the subject.
    fn subject_title(&self) -> String {
        match self.subject {
            Subject::Nothing => String::new(),
            Subject::Volume { volume, .. } => self.inventory.title_of(volume),
            Subject::Backup(backup) => backup.name.clone(),
            Subject::Node(node) => node.name.clone(),
        }
    }

    /// Where the form is sent. From its first step on, it concerns only the claim that the volume has then.
    fn address(&self) -> String {
        let uid = if let Subject::Volume { claim: Some(claim), .. } = self.subject { &claim.uid } else { "" };
        self.query.with("claim", uid).address(&format!("/actions/{}", self.kind.slug()))
    }

    pub fn title(&self) -> String {
        match self.subject_title() {
            subject if subject.is_empty() => self.kind.title().to_owned(),
            subject => format!("{}: {subject}", self.kind.title()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::testing::volume;
    use crate::viewer::Scope;

    #[test]
    fn a_form_concerns_no_other_claim_than_the_one_it_began_with() {
        let (mut state, mut inventory) = (State::default(), Inventory::default());
        state.on_volume(Instant::now(), volume("v", &["a"]));
        let [volumes, buckets, backups] = [Scope::All, Scope::All, Scope::All];
        let viewer = Viewer { volumes, buckets, backups, ..Viewer::unrestricted() };
        let mut is_found = |uids: &[&str]| {
            let claim = |uid: &&str| Claim { namespace: uid.to_string(), name: "data".into(), uid: uid.to_string() };
            inventory.claims.insert("v".into(), uids.iter().map(claim).collect());
            Subject::find(Kind::Delete, &Query::parse(b"volume=id-v&claim=first"), &state, &inventory, &viewer)
                .is_some()
        };
        assert_eq!([is_found(&["first"]), is_found(&["second"]), is_found(&["first", "second"])], [true, false, false]);
    }
}
