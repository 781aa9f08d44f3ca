//! Enrollment service: issues certificates to agents and storage nodes. Each proves its identity with the token of its
//! pod, and keeps its private key.
//!
//! Every operator serves it for every StorageCluster, whether it leads or not. The API server verifies the token
//! ([`TokenReview`], audience [`TOKEN_AUDIENCE`]); [`caller`] derives the caller's identity from the result. Of the
//! caller's request only the public key is used; its subject is ignored. Tokens and keys are never logged.

mod caller;
mod signers;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use holdfast_wire_api::channel;
use holdfast_wire_api::v1::enrollment_server::{Enrollment, EnrollmentServer};
use holdfast_wire_api::v1::{EnrollRequest, EnrollResponse};
use holdfast_wire_transport::{PeerRole, pki};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use kube::api::{Api, PostParams};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use self::caller::Caller;
use self::signers::{Signer, Signers};
use crate::cluster::build::TOKEN_AUDIENCE;
use crate::cluster::certificates::{self, validity};
use crate::cluster::files;
use crate::cluster::layout::Layout;
use crate::cluster::workloads::ZONE_LABEL;
use crate::context::Context;
use crate::metrics::Metrics;

/// Time limit of one TokenReview.
const REVIEW_WITHIN: Duration = Duration::from_secs(10);
/// Longest token that is sent to the API server.
const TOKEN_BYTES_MAX: usize = 64 << 10;

struct Service {
    context: Arc<Context>,
    signers: Arc<Mutex<Signers>>,
}

/// Serves until the process ends. Starts once a certificate authority exists that can sign the server's certificate.
pub async fn serve(context: Arc<Context>) -> anyhow::Result<()> {
    let listener = holdfast_wire_api::http::listen(context.settings.enroll)?;
    let signers = Arc::new(Mutex::new(Signers::new()));
    let (sender, mut receiver) = watch::channel(None);
    let of = Arc::clone(&context);
    let into = Arc::clone(&signers);
    tokio::spawn(async move { signers::follow(&of, &into, &sender).await });
    let first = receiver.wait_for(Option::is_some).await?.clone();
    let Some(first) = first else { unreachable!("wait_for returns only when there is one") };
    let (configs, current) = watch::channel(first);
    tokio::spawn(async move {
        while receiver.changed().await.is_ok() {
            if let Some(next) = receiver.borrow_and_update().clone() {
                configs.send_replace(next);
            }
        }
    });
    let service = EnrollmentServer::new(Service { context, signers });
    tonic::transport::Server::builder()
        .timeout(REVIEW_WITHIN * 2)
        .add_service(service)
        .serve_with_incoming(channel::incoming_to_enroll(listener, current))
        .await?;
    Ok(())
}

#[tonic::async_trait]
impl Enrollment for Service {
    async fn enroll(&self, request: Request<EnrollRequest>) -> Result<Response<EnrollResponse>, Status> {
        let EnrollRequest { csr_pem, token } = request.into_inner();
        let result = self.issue(&csr_pem, token).await;
        let metrics = &self.context.metrics;
        Metrics::count(if result.is_ok() { &metrics.enrolments } else { &metrics.enrolments_refused });
        if let Err(status) = &result {
            tracing::warn!(reason = status.message(), "refused an enrollment");
        }
        result.map(Response::new)
    }
}

impl Service {
    async fn issue(&self, csr_pem: &str, token: String) -> Result<EnrollResponse, Status> {
        if token.is_empty() || token.len() > TOKEN_BYTES_MAX {
            return Err(Status::invalid_argument("the token is missing or longer than 64 KiB"));
        }
        let review = TokenReview {
            spec: TokenReviewSpec { token, audiences: Some(vec![TOKEN_AUDIENCE.to_owned()]) },
            ..TokenReview::default()
        };
        let reviews: Api<TokenReview> = Api::all(self.context.client.clone());
        let params = PostParams::default();
        let review = tokio::time::timeout(REVIEW_WITHIN, reviews.create(&params, &review))
            .await
            .map_err(|_| Status::unavailable("the API server does not answer"))?
            .map_err(|error| Status::unavailable(format!("the API server cannot verify the token: {error}")))?;
        let signers = self.signers.lock().clone();
        let clusters: Vec<_> = signers.values().map(|signer| &signer.cluster).collect();
        let identified = caller::identify(&review.status.unwrap_or_default(), &clusters);
        let (cluster, caller) = identified.map_err(Status::permission_denied)?;
        let signer = signers
            .values()
            .find(|signer| signer.cluster == cluster)
            .expect("identify returns the cluster of one of the signers");
        let (role, id, name, zone) = match caller {
            Caller::Agent { kube_node } => {
                let id = certificates::random_id().map_err(|error| Status::internal(error.to_string()))?;
                (PeerRole::NodeAgent, id, kube_node, String::new())
            }
            Caller::StorageNode { pod, kube_node } => {
                (PeerRole::Node, self.id_of(signer, &pod).await?, pod, self.zone_of(kube_node).await?)
            }
        };
        let life = validity(SystemTime::now(), signer.days);
        let certificate_pem = pki::sign_request(&signer.authority, csr_pem, role, id, &name, life)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        tracing::info!(namespace = cluster.namespace, cluster = cluster.name, %role, name, "issued a certificate");
        Ok(EnrollResponse { certificate_pem, ca_pem: signer.ca_pem.clone(), zone })
    }

    /// The failure domain of a Kubernetes node. Pods can read it only from Kubernetes 1.35 on.
    async fn zone_of(&self, kube_node: Option<String>) -> Result<String, Status> {
        let Some(kube_node) = kube_node else { return Ok(String::new()) };
        let nodes: Api<Node> = Api::all(self.context.client.clone());
        let node = nodes.get_metadata_opt(&kube_node).await;
        let node = node.map_err(|error| Status::unavailable(format!("cannot read the node {kube_node}: {error}")))?;
        Ok(node.and_then(|node| node.labels().get(ZONE_LABEL).cloned()).unwrap_or_default())
    }

    /// The identifier that the leading operator assigned to the storage node. The disk is formatted for it.
    async fn id_of(&self, signer: &Signer, pod: &str) -> Result<u128, Status> {
        let layout = Layout::new(&signer.cluster);
        let secret = files::read_secret(&self.context, &layout.namespace, &layout.nodes_tls()).await;
        let secret =
            secret.map_err(|error| Status::unavailable(format!("cannot read {}: {error}", layout.nodes_tls())))?;
        let ids = certificates::stored_ids(&secret.unwrap_or_default());
        let id =
            ids.get(pod).ok_or_else(|| Status::unavailable(format!("storage node {pod} has no identifier yet")))?;
        Ok(id.as_u128())
    }
}
