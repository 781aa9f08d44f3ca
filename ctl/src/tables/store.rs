//! [`Store`]: the calls to the server of a table store.

use anyhow::Result;
use holdfast_service_names::Kind;
use holdfast_service_names::tables::size_of_store;
use holdfast_views::service::Report;
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::table_stores_client::TableStoresClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::service;
use crate::store::{self, StoreStatus};

pub type Store<'a> = store::Store<'a, v1::TableStoreStatus>;
pub type Description = store::Description<v1::TableStoreStatus>;

impl StoreStatus for v1::TableStoreStatus {
    const KIND: Kind = Kind::TableStore;

    async fn read(client: &Client, first_part: &v1::Volume) -> Result<Self, CallError> {
        client.table_store(first_part).await
    }

    fn report(&self) -> Report {
        self.into()
    }
}

impl Store<'_> {
    /// `call` also gets the identifier of the volume that is part 0.
    pub async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        call: impl Fn(TableStoresClient<Channel>, String) -> F,
    ) -> Result<T> {
        let client = self.cluster.client();
        self.served(async |first_part| {
            client.call_tables(first_part, |server| call(server, first_part.volume_id.clone())).await
        })
        .await
    }

    pub async fn describe(&self) -> Result<Description> {
        let status =
            self.served(async |first_part| self.cluster.client().table_store_with_tables(first_part).await).await?;
        self.describe_with(status).await
    }

    pub async fn check(&self) -> Result<v1::TableCheck> {
        // A part that is being taken over is no damage.
        self.wait_until("a part does not answer", |status| status.parts.iter().all(|part| part.answered)).await?;
        self.served(async |first_part| self.cluster.client().check_table_store(first_part).await).await
    }

    pub async fn wait_until_served(&self) -> Result<v1::TableStoreStatus> {
        self.wait_until("the store is not served", |status| status.served).await
    }

    /// Waits until the store uses all that its volumes have.
    pub async fn wait_for_volumes(&self) -> Result<()> {
        let sizes: Vec<_> = self.volumes().await?.iter().map(|volume| volume.size_bytes).collect();
        let has_all = |status: &v1::TableStoreStatus| {
            status.served && status.size_bytes >= size_of_store(&sizes) && status.parts.iter().all(|part| part.answered)
        };
        self.wait_until("the store does not use all its volumes", has_all).await.map(drop)
    }

    async fn wait_until(
        &self,
        failure: &str,
        condition: impl Fn(&v1::TableStoreStatus) -> bool,
    ) -> Result<v1::TableStoreStatus> {
        self.served(async |first_part| {
            let status = self.cluster.client().table_store(first_part).await?;
            let advice = format!("{failure}; run `holdfast explain tables {}`", self.name);
            service::wait_unless(condition(&status), status.problems.first().unwrap_or(&advice))?;
            Ok(status)
        })
        .await
    }
}
