//! [`Store`]: what the commands on S3 stores and on table stores have in common. It finds the volumes of a store, and calls the
//! server of its part 0, also while that changes.

pub mod exports;
pub mod volumes;

use std::collections::BTreeSet;
use std::marker::PhantomData;

use anyhow::{Context, Result, ensure};
use holdfast_service_names::{Kind, Part, port_of};
use holdfast_types::units::format_size;
use holdfast_views::service::{Report, reason_of};
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::v1;
use serde_json::{Value, json};

use crate::client::Cluster;
use crate::store_kinds::first_part_noun;
use crate::{named, service, show, volume};

/// The store that `dev up` creates, and its key.
pub const FIRST_NAME: &str = "default";
pub const FIRST_KEY: &str = "admin";
pub const SIZE_DEFAULT: u64 = 1 << 30;

pub struct Store<'a, S> {
    pub cluster: &'a Cluster,
    pub name: String,
    status: PhantomData<S>,
}

/// What the server of one kind of store reports.
pub trait StoreStatus: Sized {
    const KIND: Kind;

    async fn read(client: &Client, first_part: &v1::Volume) -> Result<Self, CallError>;

    fn report(&self) -> Report;
}

pub struct Description<S> {
    pub name: String,
    /// In the order of their parts.
    pub volumes: Vec<v1::Volume>,
    /// Or why there is none.
    pub status: Result<S, String>,
}

impl<'a, S: StoreStatus> Store<'a, S> {
    pub fn new(cluster: &'a Cluster, name: impl Into<String>) -> Store<'a, S> {
        Store { cluster, name: name.into(), status: PhantomData }
    }

    pub fn part(&self, number: usize) -> Part<'_> {
        Part { kind: S::KIND, service: &self.name, number: number as u8 }
    }

    /// In the order of their parts. Some may be missing.
    pub fn own(&self, volumes: Vec<v1::Volume>) -> Vec<v1::Volume> {
        named::siblings_among(volumes, self.part(0))
    }

    pub async fn volumes(&self) -> Result<Vec<v1::Volume>> {
        let volumes = self.own(show::volumes(self.cluster, false).await?);
        ensure!(
            !volumes.is_empty(),
            "there is no {} {}; `holdfast {} list` shows those that exist",
            S::KIND.noun(),
            self.name,
            S::KIND.command()
        );
        Ok(volumes)
    }

    /// Repeats the call until the server of part 0 answers it.
    pub async fn served<T>(&self, call: impl AsyncFn(&v1::Volume) -> Result<T, CallError>) -> Result<T> {
        let name = &self.name;
        let first_part = self.volumes().await?.into_iter().find(is_first_part).with_context(|| {
            format!(
                "the store {name} has no {}; unless it is being created or restored now, delete it with \
                 `holdfast {} delete {name} --force`, and create or restore it again",
                first_part_noun(S::KIND),
                S::KIND.command()
            )
        })?;
        let find = async || volume::get(self.cluster, &first_part.volume_id).await;
        Ok(service::served(S::KIND.server_command(), find, call).await?.1)
    }

    pub async fn status(&self) -> Result<S> {
        self.served(async |first_part| S::read(self.cluster.client(), first_part).await).await
    }

    pub async fn describe_with(&self, status: S) -> Result<Description<S>> {
        let volumes = self.own(show::all_volumes(self.cluster).await?);
        Ok(Description { name: self.name.clone(), volumes, status: Ok(status) })
    }

    /// Without waiting for a server. `volumes`: all of the cluster, with their holders.
    async fn describe_at_once(self, volumes: Vec<v1::Volume>) -> Description<S> {
        let volumes = self.own(volumes);
        let status = match volumes.iter().find(|volume| is_first_part(volume)) {
            Some(first_part) => S::read(self.cluster.client(), first_part).await.map_err(|error| error.to_string()),
            None => Err(format!("the volume with its {} is missing", first_part_noun(S::KIND))),
        };
        Description { name: self.name, volumes, status }
    }
}

impl<S: StoreStatus> Description<S> {
    pub fn lacks_volume(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| status.report().further_volumes >= self.volumes.len())
    }

    /// `fault`: what is wrong with a store whose volumes all have their servers.
    pub fn state(&self, fault: impl Fn(&S) -> Option<&'static str>) -> String {
        match (&self.status, self.volumes.iter().find_map(|volume| volume.server().err())) {
            (Err(error), _) => error.clone(),
            (_, Some(error)) => error.to_string(),
            (Ok(status), _) => {
                fault(status).unwrap_or(if status.report().used_percent == 100 { "full" } else { "ready" }).into()
            }
        }
    }

    /// Its name, size, use, `count`, port and `state`.
    pub fn row(&self, count: fn(&S) -> u64, state: String) -> Vec<String> {
        let known = |value: &dyn Fn(&S) -> String| self.status.as_ref().map_or("-".to_owned(), value);
        vec![
            self.name.clone(),
            known(&|status| format_size(status.report().size_bytes)),
            known(&|status| format_size(status.report().used_bytes)),
            known(&|status| count(status).to_string()),
            self.port().map_or("-".to_owned(), |port| port.to_string()),
            state,
        ]
    }

    /// `details`: of its status.
    pub fn json(&self, details: Option<Value>) -> Value {
        let volume = |it: &v1::Volume| json!({ "name": it.name, "id": it.volume_id, "sizeBytes": it.size_bytes, "server": it.server().ok() });
        let report = self.status.as_ref().map(S::report);
        json!({
            "name": self.name,
            "id": self.volumes.iter().find(|volume| is_first_part(volume)).map(|volume| &volume.volume_id),
            "sizeBytes": report.as_ref().ok().map(|report| report.size_bytes),
            "port": self.port(),
            "volumes": self.volumes.iter().map(volume).collect::<Value>(),
            "status": details,
            "reason": reason_of(&self.volumes, report),
            "error": self.status.as_ref().err(),
        })
    }

    fn port(&self) -> Option<u16> {
        self.volumes.iter().find_map(|volume| port_of(&volume.labels))
    }
}

pub async fn list<S: StoreStatus>(cluster: &Cluster) -> Result<Vec<Description<S>>> {
    let volumes = show::all_volumes(cluster).await?;
    let parts = volumes.iter().filter_map(v1::Volume::part).filter(|part| part.kind == S::KIND);
    let names: BTreeSet<_> = parts.map(|part| part.service).collect();
    let descriptions = names.into_iter().map(|name| Store::new(cluster, name).describe_at_once(volumes.clone()));
    Ok(futures::future::join_all(descriptions).await)
}

pub fn is_first_part(volume: &v1::Volume) -> bool {
    volume.part().is_some_and(|part| part.number == 0)
}
