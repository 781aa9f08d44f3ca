//! Answers the surveys of the metadata leader, and hands over the leaderships that it names.

use std::collections::BTreeMap;

use holdfast_storage_node_metadata::intent::{Control, HandOver};
use holdfast_storage_node_metadata::load::{
    DiskLoad, IncomingLoad, SURVEYED_VOLUMES_MAX, Survey, SurveyReply, VolumeLoad, excess_bytes,
};
use holdfast_types::id::NodeId;

use crate::shard::Shard;

impl Shard {
    pub(super) fn on_survey(&mut self, from: NodeId, survey: Survey) {
        let core = &self.core;
        let mut load = DiskLoad {
            usable_bytes: core.store.usable_bytes(),
            taken_bytes: core.store.usage().data_used,
            is_slow: core.stall().is_some() || core.disk_timer.slow_flush(core.now).is_some(),
            incoming: survey.incoming.iter().map(|volume| (*volume, IncomingLoad::default())).collect(),
            ..DiskLoad::default()
        };
        let mut volumes = BTreeMap::new();
        for (group, volume) in &self.volumes {
            let footprint_bytes = core.store.held_bytes(*group);
            load.held_bytes += footprint_bytes;
            match load.incoming.get_mut(&group.volume) {
                Some(incoming) => {
                    *incoming = IncomingLoad { copied_bytes: footprint_bytes, lacks_space: volume.lacks_spare(core) };
                }
                None => load.excess_bytes += excess_bytes(volume.state().geometry().size_bytes, footprint_bytes),
            }
            load.led_volumes += u32::from(volume.serving());
            if volume.serving() && Some(group.volume) > survey.after && volumes.len() < SURVEYED_VOLUMES_MAX {
                let is_current = volume.are_voters_current();
                volumes.insert(
                    group.volume,
                    VolumeLoad { footprint_bytes, is_current, is_local: volume.has_local_holder() },
                );
            }
        }
        let reply = SurveyReply { round: survey.round, disk: core.store.superblock().disk, load, volumes };
        self.core.permits.set_pace(survey.paced, survey.bytes_per_second);
        self.core.deliver_control(from, Control::SurveyReply(reply));
    }

    pub(super) fn on_hand_over(&mut self, HandOver { group, to }: HandOver) {
        if let Some(volume) = self.volumes.get_mut(&group).filter(|it| it.serving() && !it.has_local_holder()) {
            self.core.touched.insert(group);
            volume.replica.hand_over_if_current(&mut self.core.context(), to);
        }
    }
}
