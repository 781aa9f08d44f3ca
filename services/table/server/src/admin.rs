//! The service `TableStores`.

use std::sync::Arc;

use holdfast_service_store::admin::{admit_admins, invalid, unavailable};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::table_stores_server::{TableStores, TableStoresServer};
use prost::Message as _;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::held::{Held, own_settings};
use crate::refusal::refusal;
use crate::{Process, Volume, keys, status};

type Answer<T> = Result<Response<T>, Status>;

struct Admin(Arc<Process>);

/// A store whose part 0 this server has open.
struct OpenStore {
    first_part: Arc<Volume>,
    held: Arc<Held>,
}

#[tonic::async_trait]
impl TableStores for Admin {
    async fn get_table_store(&self, request: Request<v1::GetTableStoreRequest>) -> Answer<v1::TableStoreStatus> {
        let store = self.open(&request.get_ref().volume_id).await?;
        let mut status = self.status(&store).await?;
        if request.get_ref().lists_tables && status.served && status.parts.iter().all(|part| part.answered) {
            status.tables = status::of_tables(&store.held.client).await.map_err(refusal)?;
        }
        Ok(Response::new(status))
    }

    async fn configure_table_store(
        &self,
        request: Request<v1::ConfigureTableStoreRequest>,
    ) -> Answer<v1::TableStoreStatus> {
        let v1::ConfigureTableStoreRequest { volume_id, settings } = request.into_inner();
        let store = self.open(&volume_id).await?;
        let former = own_settings(&store.held.client, store.first_part.route.id).await.map_err(unavailable)?;
        let former = former.ok_or_else(|| unavailable("the store has no settings yet"))?;
        let stored =
            former.with_values(settings.unwrap_or_default()).map_err(|error| invalid(&format!("{error:#}")))?;
        store.held.client.configure(stored.encode_to_vec()).await.map_err(refusal)?;
        self.0.announce_settings(store.first_part.route.id).await;
        self.status(&store).await.map(Response::new)
    }

    async fn check_table_store(&self, request: Request<v1::TableStoreRequest>) -> Answer<v1::TableCheck> {
        let check = self.open(&request.get_ref().volume_id).await?.held.client.check().await.map_err(refusal)?;
        Ok(Response::new(v1::TableCheck { problems: check.problems, items: check.items, complete: check.is_complete }))
    }

    async fn list_table_keys(&self, request: Request<v1::TableStoreRequest>) -> Answer<v1::TableKeys> {
        let v1::TableStoreRequest { volume_id, name } = request.into_inner();
        Ok(Response::new(v1::TableKeys { keys: keys::list(&self.open(&volume_id).await?.held, &name).await? }))
    }

    async fn put_table_key(&self, request: Request<v1::PutTableKeyRequest>) -> Answer<v1::TableKey> {
        let v1::PutTableKeyRequest { volume_id, key, imported } = request.into_inner();
        keys::put(&self.open(&volume_id).await?.held, key.unwrap_or_default(), imported).await.map(Response::new)
    }

    async fn delete_table_key(&self, request: Request<v1::TableStoreRequest>) -> Answer<v1::TableKeyDeletion> {
        let v1::TableStoreRequest { volume_id, name } = request.into_inner();
        keys::delete(&self.open(&volume_id).await?.held, &name).await?;
        Ok(Response::new(v1::TableKeyDeletion {}))
    }
}

impl Admin {
    async fn open(&self, volume_id: &str) -> Result<OpenStore, Status> {
        let open =
            |first_part: Arc<Volume>| async { Some(OpenStore { held: first_part.route.opened().await?, first_part }) };
        self.0.open_store(volume_id, open).await
    }

    async fn status(&self, store: &OpenStore) -> Result<v1::TableStoreStatus, Status> {
        status::of_store(&self.0, &store.first_part, &store.held.client).await.map_err(unavailable)
    }
}

pub(crate) fn service(process: Arc<Process>) -> Routes {
    Routes::new(TableStoresServer::with_interceptor(Admin(process), admit_admins))
}
