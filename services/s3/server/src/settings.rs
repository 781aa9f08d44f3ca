//! The settings of a store, as a row of its index.

use anyhow::Result;
use holdfast_s3_data::Client;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::state::Configure;
use holdfast_wire_api::v1;
use prost::Message as _;

pub(crate) type Stored = holdfast_service_store::Stored<v1::S3Settings>;

pub(crate) async fn save(stored: &Stored, client: &Client) -> Result<()> {
    let store_id = u128::from(getrandom::u64()?) << 64 | u128::from(getrandom::u64()?) | 1;
    let day = u64::from(stored.values.day_seconds) * 1000;
    Ok(client.ask(&Caller::Server, Configure { store_id, settings: stored.encode_to_vec(), day }).await?)
}
