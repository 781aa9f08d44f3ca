//! Deletes objects and versions.

use holdfast_s3_engine::conditions::Conditions;
use holdfast_s3_engine::objects::{DELETIONS_MAX, DeleteObjects, Deleted, Deletion};
use holdfast_s3_engine::{Code, Result};

use crate::locks::BYPASS;
use crate::request::{Request, checked_key, version_id};
use crate::response::{Answer, Response};
use crate::text;
use crate::xml::{Element, Writer};

const OF_REQUEST_MAX: usize = 1000;

pub async fn delete(request: &mut Request<'_>) -> Answer {
    let deletion =
        Deletion { key: request.name.key.clone(), version: request.version()?, conditions: request.conditions("")? };
    let Deleted { is_marker, version } = run(request, &[deletion]).await?.pop().unwrap_or(Ok(Deleted::default()))?;
    Ok(Response::no_content()
        .maybe("x-amz-delete-marker", is_marker.then_some(true))
        .maybe("x-amz-version-id", version))
}

pub async fn delete_many(request: &mut Request<'_>) -> Answer {
    let list = request.xml().await?;
    let is_quiet = list.only(&["Object", "Quiet"])?.value("Quiet", text::boolean)? == Some(true);
    let deletions: Vec<_> = list.all("Object").map(parse_deletion).collect::<Result<_>>()?;
    drop(list);
    Code::MalformedXML
        .unless((1..=OF_REQUEST_MAX).contains(&deletions.len()), "a request deletes 1 to 1,000 objects")?;
    let mut outcomes = Vec::new();
    for some in deletions.chunks(DELETIONS_MAX) {
        match run(request, some).await {
            Ok(more) => outcomes.extend(more),
            Err(error) if outcomes.is_empty() => return Err(error.into()),
            // The former ones are deleted, and the client has to learn that.
            Err(error) => {
                outcomes.resize(deletions.len(), Err(error));
                break;
            }
        }
    }
    Ok(Response::xml("DeleteResult", |xml| {
        let shown = deletions.iter().zip(outcomes).filter(|(_, outcome)| !is_quiet || outcome.is_err());
        shown.for_each(|(deletion, outcome)| write_outcome(xml, deletion, outcome));
    }))
}

async fn run(request: &Request<'_>, deletions: &[Deletion]) -> Result<Vec<Result<Deleted>>> {
    let (deletions, bypasses_governance) = (deletions.to_vec(), request.flag(BYPASS)?);
    request.change(DeleteObjects { bucket: request.bucket(), deletions, bypasses_governance }).await
}

fn parse_deletion(object: &Element) -> Result<Deletion> {
    let key =
        checked_key(object.only(&["Key", "VersionId", "ETag", "LastModifiedTime", "Size"])?.required_text("Key")?)?;
    Code::MalformedXML.unless(!key.is_empty(), "a key is not empty")?;
    let version =
        object.text_of("VersionId")?.filter(|id| !id.is_empty()).map(|id| version_id("VersionId", &id)).transpose()?;
    let (if_modified_at, if_size) =
        (object.value("LastModifiedTime", text::time)?, object.value("Size", text::number)?);
    Ok(Deletion {
        key,
        version,
        conditions: Conditions { if_match: object.text_of("ETag")?, if_modified_at, if_size, ..Conditions::default() },
    })
}

fn write_outcome(xml: &mut Writer, deletion: &Deletion, outcome: Result<Deleted>) {
    xml.nested(if outcome.is_ok() { "Deleted" } else { "Error" }, |xml| {
        xml.text("Key", &deletion.key).maybe("VersionId", deletion.version);
        match outcome {
            Ok(Deleted { is_marker: true, version }) => {
                xml.text("DeleteMarker", true).maybe("DeleteMarkerVersionId", version)
            }
            Ok(_) => xml,
            Err(error) => xml.text("Code", error.code.name()).text("Message", error.message),
        };
    });
}
