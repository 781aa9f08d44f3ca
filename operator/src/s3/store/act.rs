//! Calls the server of an S3 store.

use holdfast_reasons::Obstacle;
use holdfast_wire_api::v1;

use super::observe::Observed;
use super::plan::Call;

pub async fn call(observed: &Observed, call: &Call) -> Result<(), Obstacle> {
    let index = observed.index().expect("a call is planned only for a store that is served");
    let volume_id = index.volume.volume_id.clone();
    let answer = index.client.call_s3(&index.volume, |mut server| async move {
        Ok(match call.clone() {
            Call::Configure(settings) => server
                .configure_s3_store(v1::ConfigureS3StoreRequest { volume_id, settings: Some(settings) })
                .await?
                .map(drop),
            Call::DeleteKey(name) => server.delete_access_key(v1::S3StoreRequest { volume_id, name }).await?.map(drop),
        })
    });
    answer.await.map_err(|error| index.unserved(&error))
}
