//! [`Attachments`]: the Holdfast volumes that Kubernetes has attached to each node, from one watch for all rounds.

use std::collections::BTreeMap;

use holdfast_crds::names::CSI_DRIVER;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::ResourceExt as _;
use kube::runtime::watcher::Event;

/// By the name of the VolumeAttachment: its Kubernetes node and its PersistentVolume.
type Table = BTreeMap<String, (String, String)>;

#[derive(Debug, Default)]
pub struct Attachments {
    present: Table,
    /// Replaces `present` when the list is complete.
    listed: Table,
}

impl Attachments {
    /// Names of the PersistentVolumes.
    pub fn on_node(&self, kube_node: &str) -> Vec<String> {
        self.present.values().filter(|(node, _)| node == kube_node).map(|(_, disk)| disk.clone()).collect()
    }

    pub fn on_event(&mut self, event: Event<VolumeAttachment>) {
        match event {
            Event::Init => self.listed.clear(),
            Event::InitApply(attachment) => self.listed.extend(entry(attachment)),
            Event::InitDone => self.present = std::mem::take(&mut self.listed),
            Event::Apply(attachment) => self.present.extend(entry(attachment)),
            Event::Delete(attachment) => drop(self.present.remove(&attachment.name_any())),
        }
    }
}

fn entry(attachment: VolumeAttachment) -> Option<(String, (String, String))> {
    let (name, spec) = (attachment.name_any(), attachment.spec);
    let disk = spec.source.persistent_volume_name.filter(|_| spec.attacher == CSI_DRIVER)?;
    Some((name, (spec.node_name, disk)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn attachment(disk: &str, attacher: &str, node: &str) -> VolumeAttachment {
        let spec = json!({"attacher": attacher, "nodeName": node, "source": {"persistentVolumeName": disk}});
        serde_json::from_value(json!({"metadata": {"name": disk}, "spec": spec})).unwrap()
    }

    #[test]
    fn a_new_list_replaces_what_was_known_when_it_is_complete() {
        let mut attachments = Attachments::default();
        attachments.on_event(Event::Apply(attachment("gone", CSI_DRIVER, "a")));
        attachments.on_event(Event::Init);
        for (disk, attacher, node) in [("ours", CSI_DRIVER, "a"), ("foreign", "other", "a"), ("far", CSI_DRIVER, "b")] {
            attachments.on_event(Event::InitApply(attachment(disk, attacher, node)));
        }
        assert_eq!(attachments.on_node("a"), ["gone"]);
        attachments.on_event(Event::InitDone);
        assert_eq!(attachments.on_node("a"), ["ours"]);
        attachments.on_event(Event::Delete(attachment("ours", CSI_DRIVER, "a")));
        assert!(attachments.on_node("a").is_empty());
    }
}
