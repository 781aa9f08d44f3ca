//! The service `Balancer`. The metadata leader answers it.

use holdfast_reasons::Reason;
use holdfast_storage_node_metadata::balance::plan::{DiskFill, plan};
use holdfast_storage_node_metadata::balance::requests::{MoveError, named_move};
use holdfast_storage_node_metadata::balance::{Move, ROUND};
use holdfast_storage_node_metadata::catalogue::{Catalogue, Placement};
use holdfast_storage_node_metadata::command::{Command, NewReplica};
use holdfast_storage_node_metadata::load::Loads;
use holdfast_storage_node_metadata::spec::{BalanceMode, BalanceSettings, Policy};
use holdfast_types::id::{DiskId, NodeId, VolumeId};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::balancer_server::Balancer;
use tonic::{Code, Request, Response, Status};

use super::services::{Services, new_replica_id};
use super::{convert, lookup, policy};

const PLANNED_MOVES_DEFAULT: usize = 1000;
const PLANNED_MOVES_MAX: usize = 10_000;
/// A move is refused only after this many rounds, because the loads lack a volume or a node that is new.
const REFUSED_AFTER_ROUNDS: u32 = 3;

/// Where a person wants a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    OtherThan(NodeId),
    Node(NodeId),
    Disk(DiskId),
}

#[tonic::async_trait]
impl Balancer for Services {
    async fn get_balance_plan(
        &self,
        request: Request<v1::GetBalancePlanRequest>,
    ) -> Result<Response<v1::GetBalancePlanResponse>, Status> {
        let limit = match request.into_inner().limit as usize {
            0 => PLANNED_MOVES_DEFAULT,
            limit => limit.min(PLANNED_MOVES_MAX),
        };
        self.plan(move |catalogue, loads| describe_plan(catalogue, loads, limit)).await.map(Response::new)
    }

    async fn set_balance(
        &self,
        request: Request<v1::SetBalanceRequest>,
    ) -> Result<Response<v1::SetBalanceResponse>, Status> {
        let _editing = self.editing.lock().await;
        let former = self.catalogue().await?.balance();
        let settings = changed_settings(former, request.into_inner().settings.unwrap_or_default())?;
        self.change(Command::SetBalance(settings)).await?;
        Ok(Response::new(v1::SetBalanceResponse { settings: Some(convert::balance(settings)) }))
    }

    async fn move_replica(
        &self,
        request: Request<v1::MoveReplicaRequest>,
    ) -> Result<Response<v1::MoveReplicaResponse>, Status> {
        let request = request.into_inner();
        let catalogue = self.catalogue().await?;
        let (id, volume) = lookup::volume(&catalogue, &request.volume)?;
        convert::must_stay(volume)?;
        let from = lookup::node(&catalogue, &request.from_node)?;
        let destination = Destination::parse(&catalogue, from, &request.to)?;
        let named_node = destination.node(&catalogue);
        drop(catalogue);
        let started = start_move(self, id, from, destination).await?;
        // Otherwise the balancer might undo the move.
        let near = |former: &Policy| named_node.or(former.near.filter(|near| *near != from));
        policy::change(self, id, |former| Policy { near: near(&former), ..former }).await?;
        Ok(Response::new(v1::MoveReplicaResponse { started: Some(started) }))
    }

    async fn cancel_move(
        &self,
        request: Request<v1::CancelMoveRequest>,
    ) -> Result<Response<v1::CancelMoveResponse>, Status> {
        let loads = self.loads().await?;
        let catalogue = self.catalogue().await?;
        let (id, _) = lookup::volume(&catalogue, &request.into_inner().volume)?;
        let placement = catalogue.placement(id);
        let Some((target, placement)) = placement.as_ref().and_then(Placement::target).zip(placement) else {
            return Ok(Response::new(v1::CancelMoveResponse { cancelled: None }));
        };
        // The copy for a removal that was called off is of no use either.
        let is_voluntary = placement.source().is_some_and(|source| !catalogue.is_leaving(&source));
        let Some(running) = describe_running(&catalogue, &loads, &placement).filter(|_| is_voluntary) else {
            let message = "its new replica is for a repair, a removal or a higher number of replicas, and is needed; \
                           see: holdfast explain cluster";
            return Err(refuse(Code::FailedPrecondition, Reason::ChangeUnderWay, message));
        };
        self.change(Command::CancelMove(NewReplica { volume: id, replica: target.replica })).await?;
        let near = |former: &Policy| former.near.filter(|near| *near != target.node);
        policy::change(self, id, |former| Policy { near: near(&former), ..former }).await?;
        let cancelled = v1::ReplicaMove { state: v1::MoveState::Cancelling.into(), ..running };
        Ok(Response::new(v1::CancelMoveResponse { cancelled: Some(cancelled) }))
    }

    async fn set_volume_policy(
        &self,
        request: Request<v1::SetVolumePolicyRequest>,
    ) -> Result<Response<v1::SetVolumePolicyResponse>, Status> {
        policy::set(self, &request.into_inner()).await?;
        Ok(Response::new(v1::SetVolumePolicyResponse {}))
    }
}

impl Destination {
    fn parse(catalogue: &Catalogue, from: NodeId, text: &str) -> Result<Destination, Status> {
        if text.is_empty() {
            return Ok(Destination::OtherThan(from));
        }
        let as_disk = |unknown_node| lookup::disk(catalogue, text).map(Destination::Disk).or(Err(unknown_node));
        lookup::node(catalogue, text).map(Destination::Node).or_else(as_disk)
    }

    fn node(self, catalogue: &Catalogue) -> Option<NodeId> {
        match self {
            Destination::OtherThan(_) => None,
            Destination::Node(node) => Some(node),
            Destination::Disk(disk) => Some(catalogue.disks()[&disk].node),
        }
    }

    fn includes(self, node: NodeId, disk: DiskId) -> bool {
        match self {
            Destination::OtherThan(source) => node != source,
            Destination::Node(named) => node == named,
            Destination::Disk(named) => disk == named,
        }
    }
}

async fn start_move(
    services: &Services,
    volume: VolumeId,
    from: NodeId,
    destination: Destination,
) -> Result<v1::ReplicaMove, Status> {
    let mut rounds = 0;
    loop {
        let loads = services.loads().await?;
        let catalogue = services.catalogue().await?;
        convert::must_stay(lookup::volume(&catalogue, &volume.to_string())?.1)?;
        if let Some(placement) = catalogue.placement(volume).filter(|placement| placement.replacement.is_some()) {
            return find_same_move(&catalogue, &loads, &placement, from, destination);
        }
        let error = match named_move(&catalogue, &loads, volume, from, &|node, disk| destination.includes(node, disk)) {
            Ok(found) => {
                services.change(found.command(&catalogue, new_replica_id()?)).await?;
                return Ok(v1::ReplicaMove { state: v1::MoveState::Copying.into(), ..describe(&catalogue, &found) });
            }
            Err(error) => error,
        };
        let reason = match error {
            MoveError::NoReplica { .. } => {
                return Err(refuse(Code::NotFound, Reason::UnknownReplica, &error.to_string()));
            }
            MoveError::NotWhole { .. } => Reason::UnsafeChange,
            MoveError::Nowhere(_) => Reason::NowhereToGo,
        };
        if rounds == REFUSED_AFTER_ROUNDS {
            return Err(refuse(Code::FailedPrecondition, reason, &error.to_string()));
        }
        drop((catalogue, loads));
        rounds += 1;
        tokio::time::sleep(ROUND).await;
    }
}

/// The replacement in progress, if it is what a repeated request asks for.
fn find_same_move(
    catalogue: &Catalogue,
    loads: &Loads,
    placement: &Placement<'_>,
    from: NodeId,
    destination: Destination,
) -> Result<v1::ReplicaMove, Status> {
    let is_same = !placement.is_cancelling()
        && placement.source().is_some_and(|source| source.node == from)
        && placement.incoming().is_some_and(|new| destination.includes(new.member.node, new.member.disk));
    describe_running(catalogue, loads, placement).filter(|_| is_same).ok_or_else(|| {
        let name = &catalogue.volumes()[&placement.volume].name;
        let message = format!(
            "the replicas of volume {name} are changing already; wait, or end a move with: holdfast volume move {name} \
             --cancel"
        );
        refuse(Code::FailedPrecondition, Reason::ChangeUnderWay, &message)
    })
}

fn changed_settings(former: BalanceSettings, changes: v1::BalanceSettings) -> Result<BalanceSettings, Status> {
    let mode = match v1::BalanceMode::try_from(changes.mode) {
        Ok(v1::BalanceMode::Unspecified) => former.mode,
        Ok(v1::BalanceMode::Off) => BalanceMode::Off,
        Ok(v1::BalanceMode::Needed) => BalanceMode::Needed,
        Ok(v1::BalanceMode::Full) => BalanceMode::Full,
        Err(_) => {
            return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, "mode: must be OFF, NEEDED or FULL"));
        }
    };
    let v1::BalanceSettings { moves, bytes_per_second, delay_seconds, .. } = changes;
    let settings = BalanceSettings {
        mode,
        moves: if moves == 0 { former.moves } else { moves },
        bytes_per_second: if bytes_per_second == 0 { former.bytes_per_second } else { bytes_per_second },
        delay_seconds: if delay_seconds == 0 { former.delay_seconds } else { delay_seconds },
    };
    settings.check().map_err(|error| convert::refused(&error.into()))?;
    Ok(settings)
}

fn describe_plan(catalogue: &Catalogue, loads: &Loads, moves_max: usize) -> v1::GetBalancePlanResponse {
    let plan = plan(catalogue, loads, moves_max);
    let running = catalogue.replacements().filter_map(|placement| describe_running(catalogue, loads, &placement));
    let fill = |DiskFill { disk, percent, planned_percent }| {
        let node = catalogue.node_label(catalogue.disks()[&disk].node);
        v1::DiskFill { disk_id: disk.to_string(), node, percent, planned_percent }
    };
    let mut disks: Vec<v1::DiskFill> = plan.disks.into_iter().map(fill).collect();
    disks.sort_by(|a, b| a.node.cmp(&b.node));
    v1::GetBalancePlanResponse {
        settings: Some(convert::balance(catalogue.balance())),
        moves: running.chain(plan.moves.iter().map(|planned| describe(catalogue, planned))).collect(),
        truncated: plan.is_cut_short,
        disks,
        notes: plan.notes,
    }
}

fn describe(catalogue: &Catalogue, planned: &Move) -> v1::ReplicaMove {
    let is_allowed = catalogue.balance().mode.allows(planned.goal);
    v1::ReplicaMove {
        purpose: planned.goal.purpose().to_owned(),
        bytes: planned.bytes,
        state: if is_allowed { v1::MoveState::Planned } else { v1::MoveState::NotAllowed }.into(),
        ..route(catalogue, planned.volume, planned.from, planned.to)
    }
}

/// `None` unless one replica replaces another.
fn describe_running(catalogue: &Catalogue, loads: &Loads, placement: &Placement<'_>) -> Option<v1::ReplicaMove> {
    let to = placement.target()?.disk?;
    let bytes = loads.footprint_bytes(placement.volume);
    Some(v1::ReplicaMove {
        purpose: placement.goal().map_or("because its disk is lost or leaves", |goal| goal.purpose()).to_owned(),
        bytes,
        copied_bytes: loads.incoming(placement.volume, to).copied_bytes.min(bytes),
        state: if placement.is_cancelling() { v1::MoveState::Cancelling } else { v1::MoveState::Copying }.into(),
        ..route(catalogue, placement.volume, placement.source()?.disk?, to)
    })
}

fn route(catalogue: &Catalogue, volume: VolumeId, from: DiskId, to: DiskId) -> v1::ReplicaMove {
    v1::ReplicaMove {
        volume: catalogue.volumes().get(&volume).map(|volume| volume.name.to_string()).unwrap_or_default(),
        from_node: catalogue.node_label(catalogue.disks()[&from].node),
        from_disk_id: from.to_string(),
        to_node: catalogue.node_label(catalogue.disks()[&to].node),
        to_disk_id: to.to_string(),
        ..v1::ReplicaMove::default()
    }
}
