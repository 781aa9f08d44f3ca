//! Directives for volumes.

use std::fmt::Write;

use datadriven::TestCase;
use holdfast_storage_node_metadata::catalogue::Member;
use holdfast_storage_node_metadata::command::{
    CreateVolume, DeleteVolume, ResizeVolume, SetVolumeLimits, SetVolumeReplicas, VolumeReplicaCreated,
};
use holdfast_storage_node_metadata::spec::{Limits, Name, Spread, VolumeSpec};
use holdfast_storage_node_metadata::{Command, planner};
use holdfast_types::id::ReplicaId;

use super::{Script, argument, optional, size_bytes};

/// Identifiers of replicas that a plan may use.
const REPLICAS_PLANNED: u32 = 8;

impl Script {
    /// Prints where the replicas of a volume would be, and creates it if the directive is `create`. The input has a
    /// line `node/disk` for each replica, if the planner is not to choose.
    pub(crate) fn plan_volume(&mut self, case: &mut TestCase) -> String {
        let name: String = argument(case, "name");
        let id: Option<String> = optional(case, "id");
        let spec = VolumeSpec {
            size_bytes: size_bytes(case, "gib"),
            logical_block_bytes: optional(case, "block").unwrap_or(512),
            replicas: optional(case, "replicas").unwrap_or(3),
            spread: match optional::<String>(case, "spread").as_deref() {
                Some("zone") => Spread::Zone,
                _ => Spread::Node,
            },
        };
        let preferred: String = optional(case, "prefer").unwrap_or_default();
        let preferred: Vec<String> = preferred.split('_').map(str::to_owned).collect();
        let labels = optional(case, "label").map(|value| ("label".to_owned(), value)).into_iter().collect();
        let planned_at = optional(case, "planned-at").unwrap_or(self.index);
        let first = self.next_replica;
        let ids: Vec<ReplicaId> = (1..=REPLICAS_PLANNED).map(|number| self.replica(first + number)).collect();
        let planned = if case.input.is_empty() {
            planner::plan_volume(self.catalogue(), &spec, &preferred, &ids)
        } else {
            Ok(self.members(&case.input, &ids))
        };
        let members = match planned {
            Ok(members) => members,
            Err(error) => return format!("refused {}: {error}\n", error.code()),
        };
        let volume = self.volume(id.as_deref().unwrap_or(&name));
        let mut out = String::new();
        for member in &members {
            writeln!(out, "{} on {} {}", member.replica, member.node, member.disk).expect("memory");
        }
        let mut out = self.named(out);
        if case.directive == "create" {
            self.next_replica += REPLICAS_PLANNED;
            let name = Name::new(&name).expect("a name");
            let create = CreateVolume {
                policy: Default::default(),
                borrows_space: false,
                key: None,
                volume,
                name,
                spec,
                labels,
                origin: None,
                members,
                planned_at,
            };
            out += &self.apply(Command::CreateVolume(create));
        }
        out
    }

    fn members(&mut self, places: &str, replicas: &[ReplicaId]) -> Vec<Member> {
        let places = places.lines().map(|place| place.split_once('/').expect("node/disk"));
        let pairs = places.zip(replicas);
        pairs.map(|((node, disk), id)| Member { replica: *id, node: self.node(node), disk: self.disk(disk) }).collect()
    }

    pub(crate) fn resize_volume(&mut self, case: &mut TestCase) -> String {
        let volume = self.volume(&argument::<String>(case, "name"));
        let size_bytes = size_bytes(case, "gib");
        let expected_generation = optional(case, "generation");
        self.apply(Command::ResizeVolume(ResizeVolume { volume, size_bytes, expected_generation }))
    }

    pub(crate) fn set_replicas(&mut self, case: &mut TestCase) -> String {
        let volume = self.volume(&argument::<String>(case, "name"));
        let replicas = argument(case, "count");
        let expected_generation = optional(case, "generation");
        self.apply(Command::SetVolumeReplicas(SetVolumeReplicas { volume, replicas, expected_generation }))
    }

    pub(crate) fn set_limits(&mut self, case: &mut TestCase) -> String {
        let volume = self.volume(&argument::<String>(case, "name"));
        let limits = Limits { write_iops: argument(case, "write-iops"), ..Limits::default() };
        let expected_generation = optional(case, "generation");
        self.apply(Command::SetVolumeLimits(SetVolumeLimits { volume, limits, expected_generation }))
    }

    pub(crate) fn delete_volume(&mut self, case: &mut TestCase) -> String {
        let volume = self.volume(&argument::<String>(case, "name"));
        let expected_generation = optional(case, "generation");
        self.apply(Command::DeleteVolume(DeleteVolume { volume, expected_generation }))
    }

    /// A replica reports that it was created, when nobody waits for that any longer.
    pub(crate) fn create_replica_late(&mut self, case: &mut TestCase) -> String {
        let volume = self.volume(&argument::<String>(case, "volume"));
        let replica = self.replica(argument(case, "replica"));
        self.apply(Command::VolumeReplicaCreated(VolumeReplicaCreated { volume, replica }))
    }
}
