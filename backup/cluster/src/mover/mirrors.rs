//! The calls of a mover that concern the journal of a mirror.

use holdfast_backup_mirror::{Hint, PointId, Record};
use holdfast_backup_mover::BackupStore;
use holdfast_types::id::ClusterId;
use holdfast_wire_api::v1;
use serde::de::DeserializeOwned;

use super::convert::{Failure, parse};

pub async fn get(store: &BackupStore, request: v1::GetMirrorRequest) -> Result<v1::GetMirrorResponse, Failure> {
    if request.hints {
        let hint = |Hint { site, point }| v1::MirrorHint { site, point: point.to_string() };
        let hints = store.hints(&request.mirror).await?.into_iter().map(hint).collect();
        return Ok(v1::GetMirrorResponse { hints, ..Default::default() });
    }
    let record = store.last_record(&request.mirror, Some(request.known_number).filter(|number| *number > 0)).await?;
    let record = record.map(|record| serde_json::to_vec(&record).expect("all keys are strings")).unwrap_or_default();
    Ok(v1::GetMirrorResponse { record, ..Default::default() })
}

pub async fn append(store: &BackupStore, request: v1::AppendMirrorRequest) -> Result<(), Failure> {
    let last: Option<Record> = (!request.last.is_empty()).then(|| decode(&request.last)).transpose()?;
    Ok(store.append_record(&request.mirror, last.as_ref(), decode(&request.state)?).await?)
}

pub async fn set_hints(store: &BackupStore, request: v1::SetMirrorHintsRequest) -> Result<(), Failure> {
    let site: ClusterId = parse(&request.site)?;
    let points: Vec<PointId> = request.points.iter().map(|point| parse(point)).collect::<Result<_, _>>()?;
    Ok(store.set_hints(&request.mirror, &site.to_string(), &points).await?)
}

fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(json).map_err(Failure::invalid)
}
