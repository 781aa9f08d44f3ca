//! Deletes objects and versions.

use holdfast_s3_engine::conditions::Conditions;
use holdfast_s3_engine::deletions::{DELETIONS_MAX, DeleteObjects, Deleted, Deletion};
use holdfast_s3_engine::{Code, Result};

use crate::locks::BYPASS;
use crate::request::{Request, checked_key, version_id};
use crate::response::{Answer, Response};
use crate::text;
use crate::xml::{Element, Writer};

const OF_REQUEST_MAX: usize = 1000;

/// One object of a request that deletes many.
struct Entry {
    key: String,
    version: Option<String>,
    /// One that cannot be read fails alone.
    deletion: Result<Deletion>,
}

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
    let entries: Vec<_> = list.all("Object").map(parse_entry).collect::<Result<_>>()?;
    drop(list);
    Code::MalformedXML.unless((1..=OF_REQUEST_MAX).contains(&entries.len()), "a request deletes 1 to 1,000 objects")?;
    let deletions: Vec<_> = entries.iter().filter_map(|entry| entry.deletion.clone().ok()).collect();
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
        let mut outcomes = outcomes.into_iter();
        for entry in &entries {
            let outcome = entry.deletion.clone().and_then(|_| outcomes.next().expect("each deletion has one"));
            if !is_quiet || outcome.is_err() {
                write_outcome(xml, entry, outcome);
            }
        }
    }))
}

async fn run(request: &Request<'_>, deletions: &[Deletion]) -> Result<Vec<Result<Deleted>>> {
    let (deletions, bypasses_governance) = (deletions.to_vec(), request.flag(BYPASS)?);
    request.change(DeleteObjects { bucket: request.bucket(), deletions, bypasses_governance }).await
}

fn parse_entry(object: &Element) -> Result<Entry> {
    let key = object.only(&["Key", "VersionId", "ETag", "LastModifiedTime", "Size"])?.required_text("Key")?;
    Code::MalformedXML.unless(!key.is_empty(), "a key must not be empty")?;
    let version = object.text_of("VersionId")?.filter(|id| !id.is_empty());
    Ok(Entry { deletion: parse_deletion(object, &key, version.as_deref()), key, version })
}

fn parse_deletion(object: &Element, key: &str, version: Option<&str>) -> Result<Deletion> {
    let conditions = Conditions {
        if_match: object.text_of("ETag")?,
        if_modified_at: object.value("LastModifiedTime", text::time)?,
        if_size: object.value("Size", text::number)?,
        ..Conditions::default()
    };
    let version = version.map(|id| version_id("VersionId", id)).transpose()?;
    Ok(Deletion { key: checked_key(key.to_owned())?, version, conditions })
}

fn write_outcome(xml: &mut Writer, entry: &Entry, outcome: Result<Deleted>) {
    xml.nested(if outcome.is_ok() { "Deleted" } else { "Error" }, |xml| {
        xml.text("Key", &entry.key).maybe("VersionId", entry.version.as_ref());
        match outcome {
            Ok(Deleted { is_marker: true, version }) => {
                xml.text("DeleteMarker", true).maybe("DeleteMarkerVersionId", version)
            }
            Ok(_) => xml,
            Err(error) => xml.text("Code", error.code.name()).text("Message", error.message),
        };
    });
}
