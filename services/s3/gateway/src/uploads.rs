//! Creates, completes and aborts multipart uploads, and lists their parts.

use holdfast_s3_engine::checksum::{Algorithm, ETag};
use holdfast_s3_engine::listing::PAGE_ENTRIES_MAX;
use holdfast_s3_engine::uploads::{
    AbortUpload, CompleteUpload, CreateUpload, ListParts, ListedPart, PARTS_MAX, Part, PartsOf,
};
use holdfast_s3_engine::{Code, Result};
use holdfast_service_signature::percent_encode;

use crate::intake::Destination;
use crate::request::Request;
use crate::request::body::named_algorithm;
use crate::response::{Answer, Response};
use crate::text::{self, iso_time, quoted};
use crate::xml::{Element, Writer};

const KIND: &str = "x-amz-checksum-type";
const PART_FIELDS: [&str; 9] = [
    "PartNumber",
    "ETag",
    "ChecksumCRC32",
    "ChecksumCRC32C",
    "ChecksumCRC64NVME",
    "ChecksumSHA1",
    "ChecksumSHA256",
    "ChecksumMD5",
    "ChecksumSHA512",
];

/// One page of them.
pub struct Parts {
    after: u16,
    limit: usize,
    /// With one more, if there is a further page.
    parts: Vec<(u16, Part)>,
    algorithm: Option<Algorithm>,
}

impl Parts {
    pub async fn list(request: &Request<'_>, of: PartsOf, after: Option<u16>, limit: Option<u32>) -> Result<Parts> {
        let (after, limit) = (after.unwrap_or(0), PAGE_ENTRIES_MAX.min(limit.unwrap_or(u32::MAX) as usize));
        let (parts, algorithm) =
            request.ask(ListParts { name: request.name.clone(), of, after, limit: limit + 1 }).await?;
        Ok(Parts { after, limit, parts, algorithm })
    }

    pub fn write(&self, xml: &mut Writer) {
        let page = &self.parts[..self.limit.min(self.parts.len())];
        xml.text("PartNumberMarker", self.after)
            .text("NextPartNumberMarker", page.last().map_or(self.after, |(number, _)| *number));
        xml.text("MaxParts", self.limit).text("IsTruncated", self.limit > 0 && self.parts.len() > self.limit);
        for (number, part) in page {
            xml.nested("Part", |xml| {
                xml.text("PartNumber", number)
                    .text("Size", part.size)
                    .text("ETag", quoted(ETag { md5: part.md5, parts: 0 }));
                xml.text("LastModified", iso_time(part.modified));
                xml.checksum(Some(&part.checksum).filter(|checksum| !checksum.digest.is_empty()));
            });
        }
    }
}

pub async fn create(request: &mut Request<'_>) -> Answer {
    let name = request.name.clone();
    let key = request.key_for_writing()?;
    let attributes = request.attributes(&key)?;
    let conditions = request.conditions("")?;
    let algorithm = request.parsed_header("x-amz-checksum-algorithm", named_algorithm)?;
    request.require_format_for(algorithm)?;
    let is_composite = match (algorithm, request.parsed_header(KIND, is_composite)?) {
        (None | Some(Algorithm::Crc64Nvme), None | Some(false)) => false,
        (Some(algorithm), Some(false)) if algorithm.is_crc() => false,
        (Some(algorithm), None | Some(true)) if algorithm != Algorithm::Crc64Nvme => true,
        _ => {
            return Err(Code::InvalidRequest
                .with("only a CRC can be FULL_OBJECT, and CRC64NVME cannot be COMPOSITE")
                .into());
        }
    };
    let id = request.change(CreateUpload { name, attributes, algorithm, is_composite, conditions }).await?;
    let response = Response::xml("InitiateMultipartUploadResult", |xml| {
        xml.text("Bucket", &request.name.bucket).text("Key", &request.name.key).text("UploadId", id);
    });
    Ok(request
        .with_encryption(response)
        .maybe("x-amz-checksum-algorithm", algorithm.map(Algorithm::name))
        .maybe(KIND, algorithm.map(|_| if is_composite { "COMPOSITE" } else { "FULL_OBJECT" })))
}

pub async fn complete(request: &mut Request<'_>) -> Answer {
    let upload = request.upload()?;
    // A completion needs no key, but the response confirms one only if it is that of the parts.
    let mut confirms_key = true;
    if let key @ Some(_) = request.key_for_writing()? {
        match request.prepare(0, &Destination::part(upload, 1, key)).await {
            Err(error) if error.code == Code::NoSuchUpload => confirms_key = false,
            outcome => _ = outcome?,
        }
    }
    // The checksum in its headers is that of the object.
    let expected = request.expected_md5()?;
    let list = request.optional_xml(&expected).await?.unwrap_or_default();
    let parts: Vec<_> = list.only(&["Part"])?.all("Part").map(parse_part).collect::<Result<_>>()?;
    drop(list);
    Code::InvalidPart.unless(parts.len() <= PARTS_MAX.into(), "an object has at most 10,000 parts")?;
    let completion = CompleteUpload {
        name: request.name.clone(),
        upload,
        parts,
        conditions: request.conditions("")?,
        checksum: request.checksum()?,
        is_composite: request.parsed_header(KIND, is_composite)?,
        size: request.parsed_header("x-amz-mp-object-size", text::number)?,
    };
    let name = &request.name;
    let location = format!("{}/{}", request.url_of_bucket()?, percent_encode(&name.key));
    let written = request.change(completion).await?;
    let response = Response::xml("CompleteMultipartUploadResult", |xml| {
        xml.text("Location", location);
        xml.text("Bucket", &name.bucket).text("Key", &name.key).text("ETag", quoted(written.etag));
        xml.checksum(written.checksum.as_ref()).maybe("ChecksumType", written.checksum.as_ref().map(|it| it.kind()));
    });
    let response = response.written(&written);
    Ok(if confirms_key { request.with_encryption(response) } else { response })
}

pub async fn abort(request: &mut Request<'_>) -> Answer {
    request.change(AbortUpload { name: request.name.clone(), upload: request.upload()? }).await?;
    Ok(Response::no_content())
}

pub async fn list_parts(request: &mut Request<'_>) -> Answer {
    let after = request.parsed_parameter("part-number-marker", text::number)?;
    let (id, limit) = (request.upload()?, request.parsed_parameter("max-parts", text::number)?);
    let parts = Parts::list(request, PartsOf::Upload(id), after, limit).await?;
    Ok(Response::xml("ListPartsResult", |xml| {
        xml.text("Bucket", &request.name.bucket).text("Key", &request.name.key).text("UploadId", id);
        xml.owner("Owner").owner("Initiator").text("StorageClass", "STANDARD");
        parts.write(xml.maybe("ChecksumAlgorithm", parts.algorithm.map(Algorithm::name)));
    }))
}

fn parse_part(part: &Element) -> Result<ListedPart> {
    let (mut md5, mut checksum) = ([0; 16], None);
    let is_etag =
        hex::decode_to_slice(part.only(&PART_FIELDS)?.required_text("ETag")?.trim().trim_matches('"'), &mut md5)
            .is_ok();
    Code::InvalidPart.unless(is_etag, "a listed ETag is that of no part")?;
    for algorithm in Algorithm::ALL {
        let text = part.text_of(&format!("Checksum{}", algorithm.name()))?.filter(|text| !text.is_empty());
        Code::InvalidPart.unless(text.is_none() || checksum.is_none(), "a part has one checksum")?;
        checksum = checksum.or(text.map(|text| (algorithm, text)));
    }
    Ok(ListedPart { number: part.required("PartNumber", text::number)?, md5, checksum })
}

fn is_composite(name: &str, kind: &str) -> Result<bool> {
    let kind = kind.trim().to_ascii_uppercase();
    Code::InvalidRequest
        .unless(kind == "COMPOSITE" || kind == "FULL_OBJECT", &format!("{name} is COMPOSITE or FULL_OBJECT"))?;
    Ok(kind == "COMPOSITE")
}
