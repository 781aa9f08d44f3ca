//! [`Store`]: the calls to the server of an S3 store.

use anyhow::{Context, Result};
use holdfast_service_names::Kind;
use holdfast_service_names::s3::{INDEX_QUOTA_BYTES, index_quota_bytes, size_of_store};
use holdfast_views::service::Report;
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::s3_stores_client::S3StoresClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::service;
use crate::store::{self, StoreStatus, is_first_part};

pub const NOT_UPDATED: &str =
    "the server of the store has an earlier version, which lacks this option: update it first";

pub type Store<'a> = store::Store<'a, v1::S3StoreStatus>;
pub type Description = store::Description<v1::S3StoreStatus>;

impl StoreStatus for v1::S3StoreStatus {
    const KIND: Kind = Kind::S3Store;

    async fn read(client: &Client, index: &v1::Volume) -> Result<Self, CallError> {
        client.s3_store(index).await
    }

    fn report(&self) -> Report {
        self.into()
    }
}

impl Store<'_> {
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

    /// For an option that a server of an earlier version would ignore.
    pub async fn require_updated_server(&self) -> Result<()> {
        self.status().await?.settings.and_then(|settings| settings.limits).map(drop).context(NOT_UPDATED)
    }

    /// Waits until the store uses all that its volumes have.
    pub async fn wait_for_volumes(&self) -> Result<()> {
        let volumes = self.volumes().await?;
        let sizes: Vec<_> =
            volumes.iter().filter(|volume| !is_first_part(volume)).map(|volume| volume.size_bytes).collect();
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
        self.describe_with(self.status().await?).await
    }
}
