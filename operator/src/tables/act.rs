//! Calls the server of the first part of a table store.

use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::v1;
use tonic::Code;

use super::call::Call;
use super::observe::Observed;

pub async fn call(observed: &Observed, call: &Call) -> Result<(), Obstacle> {
    let first_part = observed.first_part().expect("a call is planned only for a store that is served");
    let volume_id = first_part.volume.volume_id.clone();
    let answer = first_part.client.call_tables(&first_part.volume, |mut server| async move {
        Ok(match call.clone() {
            Call::Configure(settings) => {
                let request = v1::ConfigureTableStoreRequest { volume_id, settings: Some(settings) };
                server.configure_table_store(request).await?.map(drop)
            }
            Call::PutKey { key, imported } => {
                server.put_table_key(v1::PutTableKeyRequest { volume_id, key: Some(key), imported }).await?.map(drop)
            }
            Call::DeleteKey(name) => {
                server.delete_table_key(v1::TableStoreRequest { volume_id, name }).await?.map(drop)
            }
        })
    });
    let Err(error) = answer.await else { return Ok(()) };
    match (call, error.code()) {
        (Call::DeleteKey(_), Code::NotFound) => Ok(()),
        (Call::PutKey { key, .. }, Code::InvalidArgument | Code::AlreadyExists) => Err(Obstacle::new(
            Reason::InvalidSpec,
            format!("spec.keys: the store refuses the key {}: {error}", key.name),
        )),
        _ => Err(first_part.unserved(&error)),
    }
}
