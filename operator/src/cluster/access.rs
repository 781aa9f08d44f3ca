//! Connects the operator to a storage cluster, and issues the certificates of the cluster's processes. I/O.

use std::time::SystemTime;

use holdfast_service_names::Kind;
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_transport::TlsConfigs;

use super::certificates::authority;
use super::certificates::{self, Files, Issued, Stored};
use super::error::ClusterError;
use super::layout::Layout;
use super::observed::{Demand, Observed};
use super::validate::ValidCluster;
use super::{files, identities, keys, storage};
use crate::apply;
use crate::context::Context;

pub struct Access {
    pub client: Client,
    /// Hash of the parameters of `client`; a new client is created when it changes.
    pub fingerprint: u64,
    authority: Files,
}

/// Opens a client of the storage cluster. The existing one is reused if its parameters did not change, because it
/// knows the current leader.
///
/// # Errors
/// The API server refused a request, or the certificate authority is unusable.
pub async fn open(
    context: &Context,
    layout: &Layout,
    endpoints: Vec<String>,
    certificate_days: u32,
) -> Result<Access, ClusterError> {
    let name = layout.cluster_ref();
    let authority = authority(context, layout, certificate_days).await?;
    let previous = context.shared().admins.get(&name).cloned();
    let own = certificates::access(&authority, previous, certificate_days, SystemTime::now())?;
    let fingerprint = apply::fingerprint(&format!("{endpoints:?} {} {}", own.ca_pem, own.admin.certificate_pem()));
    let known = context.running(&name).filter(|running| running.fingerprint == fingerprint);
    let client = match known {
        Some(running) => running.client,
        None => {
            let tls = TlsConfigs::new(&own.admin, &own.roots).map_err(|error| ClusterError::Tls(error.to_string()))?;
            storage::client(endpoints, tls)
        }
    };
    context.shared().authorities.insert(name.clone(), own.ca_pem);
    context.shared().admins.insert(name, own.admin);
    Ok(Access { client, fingerprint, authority })
}

/// Reads the Secret of the certificate authority, creates it if it does not exist, and replaces the authority in time.
async fn authority(context: &Context, layout: &Layout, certificate_days: u32) -> Result<Files, ClusterError> {
    let now = SystemTime::now();
    let name = layout.authority();
    let read = || files::read_secret(context, &layout.namespace, &name);
    let bearer = format!("holdfast {}/{}", layout.namespace, layout.name);
    let known = match read().await? {
        Some(authority) => authority,
        None => {
            let fresh = authority::create(&bearer, now)?;
            match files::create_secret(context, layout, &name, &fresh).await {
                Ok(()) => fresh,
                // Another process created the Secret first, so its authority is used.
                Err(error) if apply::is_conflict(&error) => read().await?.unwrap_or_default(),
                Err(error) => return Err(error.into()),
            }
        }
    };
    let authority = authority::advance(&known, &bearer, certificate_days, now)?;
    if authority != known {
        files::apply_secret(context, layout, &name, &authority).await?;
        tracing::info!(cluster = layout.name, "replacing the certificate authority: see the Secret {name}");
    }
    Ok(authority)
}

impl Access {
    /// Issues all certificates. Their Secrets exist before the pods that mount them.
    ///
    /// # Errors
    /// The API server refused a request, or the certificate authority is unusable.
    pub async fn certify(
        self,
        context: &Context,
        valid: &ValidCluster,
        observed: &Observed,
    ) -> Result<Issued, ClusterError> {
        let layout = &valid.layout;
        let read = |name: String| async move { files::read_secret(context, &layout.namespace, &name).await };
        let stored = Stored {
            authority: self.authority,
            nodes: read(layout.nodes_tls()).await?.unwrap_or_default(),
            csi_controller: read(layout.csi_controller_tls()).await?.unwrap_or_default(),
        };
        let ids = identities::decide(valid, observed, &certificates::stored_ids(&stored.nodes))?;
        let enrolls = keys::enrolls(valid, &context.settings);
        let with_key = keys::in_secret(enrolls, ids.keys(), observed, &stored.nodes);
        let issued = certificates::issue(&stored, &ids, &with_key, valid.certificate_days, SystemTime::now())?;
        if issued.nodes != stored.nodes {
            files::apply_secret(context, layout, &layout.nodes_tls(), &issued.nodes).await?;
        }
        // Released versions gave this Secret an owner, which the first write of this process removes.
        if issued.csi_controller != stored.csi_controller || context.running(&layout.cluster_ref()).is_none() {
            files::apply_secret(context, layout, &layout.csi_controller_tls(), &issued.csi_controller).await?;
        }
        for pool in Kind::ALL.map(Kind::pool).into_iter().filter(|pool| observed.demand(pool) == Demand::Some) {
            let former = read(layout.pool_tls(pool)).await?.unwrap_or_default();
            let (days, now) = (valid.certificate_days, SystemTime::now());
            let present = certificates::of_pool(pool, &stored.authority, &former, &issued.ca_pem, days, now)?;
            if present != former {
                files::apply_secret(context, layout, &layout.pool_tls(pool), &present).await?;
            }
        }
        if !issued.renewed.is_empty() {
            tracing::info!(cluster = layout.name, certificates = issued.renewed.join(", "), "issued certificates");
        }
        Ok(issued)
    }
}
