//! [`Store`]: finds the volumes of a store, and calls the server of its index, also while that changes.

use anyhow::{Context, Result, ensure};
use holdfast_service_names::s3::{INDEX_QUOTA_BYTES, index_quota_bytes, size_of_store};
use holdfast_service_names::{Kind, Part};
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::s3_stores_client::S3StoresClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::client::Cluster;
use crate::{named, service, show, volume};

pub const NOT_UPDATED: &str =
    "the server of the store has an earlier version, which lacks this option: update it first";

pub struct Store<'a> {
    pub cluster: &'a Cluster,
    pub name: String,
}

pub struct Description {
    pub name: String,
    /// In the order of their parts.
    pub volumes: Vec<v1::Volume>,
    /// Or why there is none.
    pub status: Result<v1::S3StoreStatus, String>,
}

impl Description {
    pub fn lacks_data_volume(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| status.lacks_volume(self.volumes.len()))
    }
}

impl Store<'_> {
    /// In the order of their parts. Some may be missing.
    pub fn own(&self, volumes: Vec<v1::Volume>) -> Vec<v1::Volume> {
        named::siblings_among(volumes, Part { kind: Kind::S3Store, service: &self.name, number: 0 })
    }

    pub async fn volumes(&self) -> Result<Vec<v1::Volume>> {
        let volumes = self.own(show::volumes(self.cluster, false).await?);
        ensure!(!volumes.is_empty(), "there is no S3 store {}; `holdfast s3 list` shows those that exist", self.name);
        Ok(volumes)
    }

    /// Repeats the call until the server of the index answers it.
    pub async fn served<T>(&self, call: impl AsyncFn(&v1::Volume) -> Result<T, CallError>) -> Result<T> {
        let index = self.volumes().await?.into_iter().find(is_index);
        let index = index.with_context(|| {
            format!("the store {0} has no index; unless it is being created or restored now, delete it with `holdfast s3 delete {0} --force`, and create or restore it again", self.name)
        })?;
        Ok(service::served("s3", async || volume::get(self.cluster, &index.volume_id).await, call).await?.1)
    }

    /// `call` also gets the identifier of the volume with the index.
    pub async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        call: impl Fn(S3StoresClient<Channel>, String) -> F,
    ) -> Result<T> {
        self.served(async |index| {
            self.cluster.client().call_s3(index, |server| call(server, index.volume_id.clone())).await
        })
        .await
    }

    pub async fn status(&self) -> Result<v1::S3StoreStatus> {
        self.served(async |index| self.cluster.client().s3_store(index).await).await
    }

    /// For an option that a server of an earlier version would ignore.
    pub async fn require_updated_server(&self) -> Result<()> {
        self.status().await?.settings.and_then(|settings| settings.limits).map(drop).context(NOT_UPDATED)
    }

    /// Waits until the store uses all that its volumes have.
    pub async fn wait_for_volumes(&self) -> Result<()> {
        let volumes = self.volumes().await?;
        let sizes: Vec<_> = volumes.iter().filter(|volume| !is_index(volume)).map(|volume| volume.size_bytes).collect();
        self.served(async |index| {
            let status = self.cluster.client().s3_store(index).await?;
            // An index that lacks space for its checkpoints reports less than any volume gives.
            let has_former_index = (*INDEX_QUOTA_BYTES.start()..index_quota_bytes(index.size_bytes)).contains(&status.index_quota_bytes);
            let has_all = status.size_bytes >= size_of_store(&sizes) && !has_former_index;
            service::wait_unless(
                has_all,
                "the store does not use all its volumes yet; run `holdfast explain cluster`, and see the logs of its servers",
            )
        })
        .await
    }

    pub async fn describe(&self) -> Result<Description> {
        let status = Ok(self.status().await?);
        Ok(Description { name: self.name.clone(), volumes: self.own(show::all_volumes(self.cluster).await?), status })
    }

    /// Without waiting for a server. `volumes`: all of the cluster, with their holders.
    pub async fn describe_at_once(self, volumes: Vec<v1::Volume>) -> Description {
        let volumes = self.own(volumes);
        let status = match volumes.iter().find(|volume| is_index(volume)) {
            Some(index) => self.cluster.client().s3_store(index).await.map_err(|error| error.to_string()),
            None => Err("the volume with its index is missing".into()),
        };
        Description { name: self.name, volumes, status }
    }
}

pub fn is_index(volume: &v1::Volume) -> bool {
    volume.s3_part().is_some_and(|(_, part)| part == 0)
}
