//! The service `Shares`.

use std::sync::Arc;
use std::time::Duration;

use holdfast_reasons::Reason;
use holdfast_share_server::{Order, Status as ShareStatus};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1::shares_server::{Shares, SharesServer};
use holdfast_wire_api::{channel, v1};
use holdfast_wire_share::file::BLOCK_BYTES;
use holdfast_wire_share::message::HOST_BYTES_MAX;
use tokio::net::TcpListener;
use tonic::{Code, Request, Response, Status};

use crate::server::{Fsck, FsckMode, Server};

/// Time for a share that starts, or that waits for its volume.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

type Answer = Result<Response<v1::ShareStatus>, Status>;
type FsckAnswer = Result<Response<v1::RepairShareResponse>, Status>;

pub(crate) async fn serve(server: Arc<Server>, listener: TcpListener) {
    let config = server.config.clone();
    let incoming = channel::incoming_of_admins(listener, move || config.tls().ok());
    let service = tonic::transport::Server::builder().add_service(SharesServer::from_arc(server));
    let ended = service.serve_with_incoming(incoming).await;
    tracing::error!(?ended, "the API of this server has failed");
    std::process::exit(1);
}

#[tonic::async_trait]
impl Shares for Server {
    async fn get_share(&self, request: Request<v1::GetShareRequest>) -> Answer {
        self.answer(&request.get_ref().volume_id, Order::Report).await
    }

    async fn admit(&self, request: Request<v1::AdmitRequest>) -> Answer {
        let v1::AdmitRequest { volume_id, host, read_only } = request.into_inner();
        if !(1..=HOST_BYTES_MAX).contains(&host.len()) {
            let message = format!("host: 1 to {HOST_BYTES_MAX} bytes are expected");
            return Err(refuse(Code::InvalidArgument, Reason::InvalidArgument, &message));
        }
        let answer = self.answer(&volume_id, Order::Admit { host: host.clone(), is_read_only: read_only }).await?;
        let admissions = &answer.get_ref().admissions;
        if admissions.iter().all(|admission| admission.holder != host) {
            let message =
                format!("{} hosts use the share, which is the maximum: end its pods on one", admissions.len());
            return Err(refuse(Code::ResourceExhausted, Reason::TooManyHolders, &message));
        }
        Ok(answer)
    }

    async fn revoke(&self, request: Request<v1::RevokeRequest>) -> Answer {
        self.answer(&request.get_ref().volume_id, Order::Revoke { epoch: request.get_ref().epoch }).await
    }

    async fn repair_share(&self, request: Request<v1::RepairShareRequest>) -> FsckAnswer {
        self.answer_fsck(request.get_ref(), FsckMode::Repair)
    }

    async fn check_share(&self, request: Request<v1::RepairShareRequest>) -> FsckAnswer {
        self.answer_fsck(request.get_ref(), FsckMode::Check)
    }

    async fn set_share_trim(&self, request: Request<v1::SetShareTrimRequest>) -> Answer {
        self.answer(&request.get_ref().volume_id, Order::TrimEvery { seconds: request.get_ref().every_seconds }).await
    }
}

impl Server {
    async fn answer(&self, volume_id: &str, order: Order) -> Answer {
        let id = parse_id(volume_id)?;
        if let Ok(Some(status)) = tokio::time::timeout(ANSWER_WITHIN, self.order(id, order)).await {
            return Ok(Response::new(share_status(status)));
        }
        if let Some(device) = self.agent.volume(id).await.filter(|device| device.waits_for_space) {
            return Err(refuse(Code::Unavailable, Reason::NoSpace, &device.reason.unwrap_or_default()));
        }
        Err(self.not_served())
    }

    fn answer_fsck(&self, request: &v1::RepairShareRequest, mode: FsckMode) -> FsckAnswer {
        let fsck = self.fsck(parse_id(&request.volume_id)?, mode, request.again).ok_or_else(|| self.not_served())?;
        let ended = v1::RepairShareResponse { ended: true, ..Default::default() };
        Ok(Response::new(match fsck {
            Fsck::None | Fsck::Requested(_) => v1::RepairShareResponse::default(),
            Fsck::Ended(_, Ok(report)) => v1::RepairShareResponse { report, ..ended },
            Fsck::Ended(_, Err(failure)) => v1::RepairShareResponse { failure, ..ended },
        }))
    }

    fn not_served(&self) -> Status {
        let message = format!("the server at {} does not serve the share yet", self.config.listen);
        refuse(Code::Unavailable, Reason::NoServer, &message)
    }
}

fn parse_id(volume_id: &str) -> Result<VolumeId, Status> {
    volume_id
        .parse()
        .map_err(|_| refuse(Code::InvalidArgument, Reason::InvalidArgument, "volume_id: it is no identifier"))
}

pub(crate) fn share_status(ShareStatus { admissions, connected_hosts, usage, .. }: ShareStatus) -> v1::ShareStatus {
    let admissions = admissions.into_iter().map(|admission| v1::Attachment {
        holder: admission.host,
        epoch: admission.epoch,
        access: if admission.is_read_only { v1::Access::Reader } else { v1::Access::Writer }.into(),
    });
    let usage = usage.unwrap_or_default();
    // A share that can have no further file is full, and the same remedies apply.
    let available_blocks = if usage.free_inodes == 0 { 0 } else { usage.available_blocks };
    v1::ShareStatus {
        admissions: admissions.collect(),
        connected_hosts,
        capacity_bytes: usage.blocks * u64::from(BLOCK_BYTES),
        available_bytes: available_blocks * u64::from(BLOCK_BYTES),
    }
}
