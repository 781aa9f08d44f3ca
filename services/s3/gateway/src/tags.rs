//! The tags of buckets and objects.

use holdfast_s3_engine::objects::Change;
use holdfast_s3_engine::settings::{Configuration, ConfigurationKind, Tags};
use holdfast_s3_engine::{Action, Code, Result};
use holdfast_s3_signature::split_query;

use crate::request::Request;
use crate::response::{Answer, Response};
use crate::xml::{Element, Writer};

pub const OF_OBJECT_MAX: usize = 10;
pub const OF_BUCKET_MAX: usize = 50;
const KEY_CHARACTERS_MAX: usize = 128;
const VALUE_CHARACTERS_MAX: usize = 256;

pub async fn get_of_bucket(request: &mut Request<'_>) -> Answer {
    match request.configuration(ConfigurationKind::Tags).await? {
        Some(Configuration::Tags(tags)) => Ok(document(&tags)),
        _ => Err(Code::NoSuchTagSet.with("the bucket has no tags").into()),
    }
}

pub async fn put_of_bucket(request: &mut Request<'_>) -> Answer {
    let tags = in_document(&request.xml().await?, OF_BUCKET_MAX)?;
    request.configure(ConfigurationKind::Tags, (!tags.is_empty()).then_some(Configuration::Tags(tags))).await
}

pub async fn delete_of_bucket(request: &mut Request<'_>) -> Answer {
    request.configure(ConfigurationKind::Tags, None).await
}

pub async fn get_of_object(request: &mut Request<'_>) -> Answer {
    let (found, object) = request.find_object(Action::GetObjectTagging).await?;
    Ok(document(&object.attributes.tags).maybe("x-amz-version-id", found.shown_id))
}

pub async fn put_of_object(request: &mut Request<'_>) -> Answer {
    let tags = in_document(&request.xml().await?, OF_OBJECT_MAX)?;
    request.note_tags(&tags);
    request.change_object(Change::Tags(tags)).await
}

pub async fn delete_of_object(request: &mut Request<'_>) -> Answer {
    let change = if request.site.has_format_2 { Change::DeleteTags } else { Change::Tags(Tags::new()) };
    Ok(request.change_object(change).await?.status(204))
}

pub fn in_header(query: &str) -> Result<Tags> {
    collect(split_query(query)?, OF_OBJECT_MAX)
}

/// The children `Tag` of these elements.
pub fn in_elements<'a>(parents: impl IntoIterator<Item = &'a Element>, limit: usize) -> Result<Tags> {
    let pair = |tag: &Element| {
        Ok((tag.only(&["Key", "Value"])?.required_text("Key")?, tag.text_of("Value")?.unwrap_or_default()))
    };
    collect(parents.into_iter().flat_map(|parent| parent.all("Tag")).map(pair).collect::<Result<_>>()?, limit)
}

pub fn write(xml: &mut Writer, tags: &Tags) {
    for (key, value) in tags {
        xml.nested("Tag", |xml| _ = xml.text("Key", key).text("Value", value));
    }
}

pub fn in_document(tagging: &Element, limit: usize) -> Result<Tags> {
    let set = tagging.only(&["TagSet"])?.required_child("TagSet")?;
    in_elements([set.only(&["Tag"])?], limit)
}

fn collect(pairs: Vec<(String, String)>, limit: usize) -> Result<Tags> {
    let (count, tags) = (pairs.len(), Tags::from_iter(pairs));
    Code::InvalidTag.unless(count <= limit, &format!("at most {limit} tags are allowed"))?;
    Code::InvalidTag.unless(count == tags.len(), "two tags have the same key")?;
    let fits = |(key, value): (&String, &String)| {
        (1..=KEY_CHARACTERS_MAX).contains(&key.chars().count()) && value.chars().count() <= VALUE_CHARACTERS_MAX
    };
    Code::InvalidTag
        .unless(tags.iter().all(fits), "a tag has a key of 1 to 128 characters, and a value of at most 256")?;
    Ok(tags)
}

fn document(tags: &Tags) -> Response {
    Response::xml("Tagging", |xml| _ = xml.nested("TagSet", |xml| write(xml, tags)))
}
