//! Listings of objects, versions and uploads.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use holdfast_s3_engine::listing::{ListObjects, ListUploads, ListVersions, PAGE_ENTRIES_MAX, Page, Query};
use holdfast_s3_engine::origin::Fact;
use holdfast_s3_engine::versions::Summary;
use holdfast_s3_engine::{Code, Result};
use holdfast_service_signature::percent_encode;

use crate::request::{Request, version_id};
use crate::response::{Answer, Response};
use crate::text::{self, iso_time, quoted};
use crate::xml::Writer;

struct Listing {
    query: Query,
    encodes_keys: bool,
}

impl Listing {
    fn of(request: &mut Request<'_>, after: &str, limit: &str) -> Result<Listing> {
        let encoding = request.parameter("encoding-type").filter(|encoding| !encoding.is_empty());
        Code::InvalidArgument
            .unless(encoding.is_none_or(|it| it.eq_ignore_ascii_case("url")), "encoding-type is url")?;
        let limit =
            request.parsed_parameter(limit, text::number::<u32>)?.map_or(PAGE_ENTRIES_MAX, |limit| limit as usize);
        let [prefix, delimiter, after] =
            ["prefix", "delimiter", after].map(|name| request.parameter(name).unwrap_or_default().to_owned());
        let encodes_keys = encoding.is_some();
        request.note_fact(Fact::Prefix, Some(&prefix));
        request.note_fact(Fact::Delimiter, Some(&delimiter).filter(|delimiter| !delimiter.is_empty()));
        request.note_fact(Fact::MaxKeys, Some(limit));
        Ok(Listing { query: Query { bucket: request.bucket(), prefix, delimiter, after, limit }, encodes_keys })
    }

    fn encoded(&self, key: &str) -> String {
        if self.encodes_keys { percent_encode(key) } else { key.to_owned() }
    }

    /// What all listings have, after their own fields.
    fn write<T>(&self, xml: &mut Writer, page: &Page<T>, entry: impl Fn(&mut Writer, String, &T)) {
        let delimiter = Some(self.encoded(&self.query.delimiter)).filter(|delimiter| !delimiter.is_empty());
        xml.maybe("Delimiter", delimiter).maybe("EncodingType", self.encodes_keys.then_some("url"));
        xml.text("IsTruncated", page.is_truncated);
        for (key, listed) in &page.entries {
            listed.iter().for_each(|listed| entry(xml, self.encoded(key), listed));
        }
        for (prefix, _) in page.entries.iter().filter(|(_, listed)| listed.is_none()) {
            xml.nested("CommonPrefixes", |xml| _ = xml.text("Prefix", self.encoded(prefix)));
        }
    }
}

pub async fn objects(request: &mut Request<'_>) -> Answer {
    let listing = Listing::of(request, "marker", "max-keys")?;
    let query = &listing.query;
    let page = request.ask(ListObjects(listing.query.clone())).await?;
    Ok(Response::xml("ListBucketResult", |xml| {
        // The SDK for Java decodes this prefix, and boto3 does not. So only what decoding would change is encoded.
        let prefix =
            if listing.encodes_keys { &query.prefix.replace('%', "%25").replace('+', "%2B") } else { &query.prefix };
        xml.text("Name", &query.bucket).text("Prefix", prefix).text("MaxKeys", query.limit);
        xml.text("Marker", listing.encoded(&query.after));
        xml.maybe("NextMarker", last(&page).map(|(key, _)| listing.encoded(key)));
        listing.write(xml, &page, |xml, key, summary| {
            _ = xml.nested("Contents", |xml| _ = write_summary(xml, key, summary).owner("Owner"))
        });
    }))
}

pub async fn objects_v2(request: &mut Request<'_>) -> Answer {
    Code::InvalidArgument.unless(request.parameter("list-type") == Some("2"), "list-type is 2")?;
    let mut listing = Listing::of(request, "start-after", "max-keys")?;
    let token = request.parameter("continuation-token");
    if let Some(token) = token.filter(|token| !token.is_empty()) {
        let after = BASE64_URL_SAFE_NO_PAD.decode(token).ok().and_then(|after| String::from_utf8(after).ok());
        listing.query.after =
            after.ok_or_else(|| Code::InvalidArgument.with("the continuation token is not of this store"))?;
    }
    let shows_owner = request.parsed_parameter("fetch-owner", text::boolean)? == Some(true);
    let query = &listing.query;
    let page = request.ask(ListObjects(listing.query.clone())).await?;
    Ok(Response::xml("ListBucketResult", |xml| {
        xml.text("Name", &query.bucket).text("Prefix", listing.encoded(&query.prefix)).text("MaxKeys", query.limit);
        xml.text("KeyCount", page.entries.len()).maybe("ContinuationToken", token);
        xml.maybe("StartAfter", request.parameter("start-after").map(|key| listing.encoded(key)));
        xml.maybe("NextContinuationToken", last(&page).map(|(key, _)| BASE64_URL_SAFE_NO_PAD.encode(key)));
        listing.write(xml, &page, |xml, key, summary| {
            xml.nested("Contents", |xml| {
                write_summary(xml, key, summary);
                if shows_owner {
                    xml.owner("Owner");
                }
            });
        });
    }))
}

pub async fn versions(request: &mut Request<'_>) -> Answer {
    let listing = Listing::of(request, "key-marker", "max-keys")?;
    let marker = request.parameter("version-id-marker").unwrap_or_default();
    let version = (!marker.is_empty()).then(|| version_id("version-id-marker", marker)).transpose()?;
    let query = &listing.query;
    let page = request.ask(ListVersions(listing.query.clone(), version)).await?;
    Ok(Response::xml("ListVersionsResult", |xml| {
        xml.text("Name", &query.bucket).text("Prefix", listing.encoded(&query.prefix)).text("MaxKeys", query.limit);
        xml.text("KeyMarker", listing.encoded(&query.after)).text("VersionIdMarker", marker);
        if let Some((key, summary)) = last(&page) {
            xml.text("NextKeyMarker", listing.encoded(key))
                .maybe("NextVersionIdMarker", summary.map(|it| it.head.id()));
        }
        listing.write(xml, &page, |xml, key, summary| {
            xml.nested(if summary.object.is_some() { "Version" } else { "DeleteMarker" }, |xml| {
                write_summary(xml, key, summary).text("VersionId", summary.head.id());
                xml.text("IsLatest", summary.head.replaced.is_none()).owner("Owner");
            });
        });
    }))
}

pub async fn uploads(request: &mut Request<'_>) -> Answer {
    let listing = Listing::of(request, "key-marker", "max-uploads")?;
    let marker = request.parameter("upload-id-marker").unwrap_or_default();
    let upload = (!marker.is_empty()).then(|| marker.parse()).transpose();
    let upload = upload.map_err(|()| Code::InvalidArgument.with("upload-id-marker is no upload of this store"))?;
    let query = &listing.query;
    let page = request.ask(ListUploads(listing.query.clone(), upload)).await?;
    Ok(Response::xml("ListMultipartUploadsResult", |xml| {
        xml.text("Bucket", &query.bucket)
            .text("Prefix", listing.encoded(&query.prefix))
            .text("MaxUploads", query.limit);
        xml.text("KeyMarker", listing.encoded(&query.after)).text("UploadIdMarker", marker);
        if let Some((key, upload)) = last(&page) {
            xml.text("NextKeyMarker", listing.encoded(key)).maybe("NextUploadIdMarker", upload.map(|(id, _)| id));
        }
        listing.write(xml, &page, |xml, key, (id, created)| {
            xml.nested("Upload", |xml| {
                xml.text("Key", key).text("UploadId", id).text("Initiated", iso_time(*created));
                xml.text("StorageClass", "STANDARD").owner("Owner").owner("Initiator");
            });
        });
    }))
}

/// Where the next page begins, if there is one.
fn last<T>(page: &Page<T>) -> Option<&(String, Option<T>)> {
    page.entries.last().filter(|_| page.is_truncated)
}

fn write_summary<'a>(xml: &'a mut Writer, key: String, summary: &Summary) -> &'a mut Writer {
    xml.text("Key", key).text("LastModified", iso_time(summary.head.modified));
    let Some((size, etag)) = summary.object else { return xml };
    xml.text("ETag", quoted(etag)).text("Size", size).text("StorageClass", "STANDARD")
}
