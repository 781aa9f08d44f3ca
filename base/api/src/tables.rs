//! Calls the server that holds part 0 of a table store.

use std::time::Duration;

use holdfast_service_names::Kind;
use holdfast_wire_transport::PeerRole;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::cluster_client::{CallError, Client};
use crate::services::answer;
use crate::v1;
use crate::v1::table_stores_client::TableStoresClient;

/// Longer than a server waits for a part that is being opened, and then for the others.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
const CHECKED_WITHIN: Duration = Duration::from_secs(7 * 24 * 60 * 60);

impl v1::Volume {
    /// The name of its table store, and its number in that.
    pub fn table_part(&self) -> Option<(&str, u8)> {
        self.part().filter(|part| part.kind == Kind::TableStore).map(|part| (part.service, part.number))
    }
}

impl Client {
    /// `first_part` has to have its holder. This and the following calls fail if that is unreachable, or does not serve it now.
    pub async fn call_tables<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        first_part: &v1::Volume,
        call: impl FnOnce(TableStoresClient<Channel>) -> F,
    ) -> Result<T, CallError> {
        answer(call(self.table_stores_at(first_part, ANSWER_WITHIN).await?).await)
    }

    /// Without the list of its tables.
    pub async fn table_store(&self, first_part: &v1::Volume) -> Result<v1::TableStoreStatus, CallError> {
        let request = v1::GetTableStoreRequest { volume_id: first_part.volume_id.clone(), lists_tables: false };
        self.call_tables(first_part, |mut server| async move { server.get_table_store(request).await }).await
    }

    pub async fn table_store_with_tables(&self, first_part: &v1::Volume) -> Result<v1::TableStoreStatus, CallError> {
        let request = v1::GetTableStoreRequest { volume_id: first_part.volume_id.clone(), lists_tables: true };
        self.call_tables(first_part, |mut server| async move { server.get_table_store(request).await }).await
    }

    pub async fn check_table_store(&self, first_part: &v1::Volume) -> Result<v1::TableCheck, CallError> {
        let request = v1::TableStoreRequest { volume_id: first_part.volume_id.clone(), name: String::new() };
        answer(self.table_stores_at(first_part, CHECKED_WITHIN).await?.check_table_store(request).await)
    }

    async fn table_stores_at(
        &self,
        first_part: &v1::Volume,
        within: Duration,
    ) -> Result<TableStoresClient<Channel>, CallError> {
        self.process(&first_part.server()?, PeerRole::Service, within).await.map(TableStoresClient::new)
    }
}
