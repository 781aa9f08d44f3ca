//! The body of a request: its framing, its pace, and all that protects it.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use holdfast_s3_engine::checksum::{Algorithm, Checksum, Hasher};
use holdfast_s3_engine::{Code, Error, Result};
use holdfast_s3_signature::{ChunkDecoder, Payload, Signer};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use md5::{Digest as _, Md5};
use tokio::time::{Instant, timeout};

use crate::request::Request;
use crate::text;
use crate::xml::Element;

/// A sender has this long for each [`PROGRESS_BYTES`]. Only the time counts in which the server waits for it.
const PROGRESS_WITHIN: Duration = Duration::from_secs(30);
const PROGRESS_BYTES: usize = 16 << 10;
const XML_BYTES_MAX: u64 = 4 << 20;
/// How much of a refused body is still read. A client that is sending would otherwise see a reset in place of the refusal.
const DRAINED_BYTES_MAX: u64 = 64 << 20;
const DRAINED_WITHIN: Duration = Duration::from_secs(5);

pub struct Incoming {
    /// In a mutex only so that a request can be shared.
    frames: std::sync::Mutex<hyper::body::Incoming>,
    /// The client waits until the body is asked for.
    is_held_back: bool,
    undecoded: Bytes,
    decoder: Option<ChunkDecoder>,
    signed_hash: Option<(Hasher, [u8; 32])>,
    waited: Duration,
    progress_bytes: usize,
    pub received_bytes: u64,
}

/// Computes the MD5 and one checksum of some data.
pub struct Digests {
    md5: Md5,
    hasher: Hasher,
}

/// What the headers say of the data of a request.
#[derive(Default)]
pub struct Expected {
    md5: Option<[u8; 16]>,
    pub algorithm: Option<Algorithm>,
    /// `None`: it follows as a trailer, if there is an algorithm.
    checksum: Option<String>,
}

impl Incoming {
    pub fn new(frames: hyper::body::Incoming, is_held_back: bool) -> Incoming {
        let (undecoded, decoder, signed_hash, waited, progress_bytes, received_bytes) = Default::default();
        Incoming {
            frames: frames.into(),
            is_held_back,
            undecoded,
            decoder,
            signed_hash,
            waited,
            progress_bytes,
            received_bytes,
        }
    }

    pub fn protect(&mut self, payload: Payload, signer: Option<Signer>) {
        match payload {
            Payload::Unsigned => {}
            Payload::Sha256(hash) => self.signed_hash = Some((Hasher::new(Algorithm::Sha256), hash)),
            Payload::Chunked { is_signed } => self.decoder = Some(ChunkDecoder::new(signer.filter(|_| is_signed))),
        }
    }

    /// `None`: the data has ended. It counts only after [`Incoming::verify`].
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(decoder) = &mut self.decoder
                && let Some(data) = decoder.decode(&mut self.undecoded)?
            {
                return Ok(Some(data));
            }
            let Some(bytes) = self.next_frame().await? else { return Ok(None) };
            if self.decoder.is_none() {
                self.signed_hash.iter_mut().for_each(|(hasher, _)| hasher.update(&bytes));
                return Ok(Some(bytes));
            }
            self.undecoded = bytes;
        }
    }

    pub fn verify(&mut self, expected: &Expected, (md5, checksum): &([u8; 16], Checksum)) -> Result<()> {
        let is_signed = self.signed_hash.take().is_none_or(|(hasher, hash)| hasher.finish().digest == hash);
        Code::XAmzContentSHA256Mismatch.unless(is_signed, "the body does not have the hash in x-amz-content-sha256")?;
        let trailer = self.decoder.take().map(ChunkDecoder::finish).transpose()?.unwrap_or_default();
        let promised = expected.algorithm.filter(|_| expected.checksum.is_none());
        let sent = match (&trailer[..], promised) {
            ([], None) => expected.checksum.as_ref(),
            ([(name, value)], Some(algorithm)) if algorithm_of_header(name) == Some(algorithm) => Some(value),
            _ => {
                return Err(
                    Code::IncompleteBody.with("the body does not end with the trailer that x-amz-trailer names")
                );
            }
        };
        Code::BadDigest
            .unless(expected.md5.is_none_or(|expected| expected == *md5), "the body does not have its Content-MD5")?;
        if sent.is_some_and(|sent| !checksum.matches(sent)) {
            return Err(
                Code::BadDigest.with(format!("the body does not have its checksum {}", checksum.algorithm.name()))
            );
        }
        Ok(())
    }

    /// Returns whether the connection can take another request.
    pub async fn drain(&mut self) -> bool {
        if self.frames().is_end_stream() {
            return true;
        }
        let end = self.received_bytes + DRAINED_BYTES_MAX;
        let draining = async {
            while !self.is_held_back && self.received_bytes < end {
                match self.next_frame().await {
                    Ok(Some(_)) => {}
                    ended => return ended.is_ok(),
                }
            }
            false
        };
        timeout(DRAINED_WITHIN, draining).await.unwrap_or(false)
    }

    fn frames(&mut self) -> &mut hyper::body::Incoming {
        self.frames.get_mut().expect("it is never locked")
    }

    async fn next_frame(&mut self) -> Result<Option<Bytes>> {
        self.is_held_back = false;
        let (began, patience) = (Instant::now(), PROGRESS_WITHIN.saturating_sub(self.waited));
        let frame = timeout(patience, self.frames().frame()).await;
        let frame =
            frame.map_err(|_| Code::RequestTimeout.with("less than 16 KiB of the body have arrived in 30 s"))?;
        let frame =
            frame.transpose().map_err(|_| Code::IncompleteBody.with("the body is shorter than its declared length"))?;
        let data = frame.map(|frame| {
            frame.into_data().map_err(|_| Code::NotImplemented.with("trailers of HTTP are not supported"))
        });
        let data = data.transpose()?;
        let length = data.as_ref().map_or(0, Bytes::len);
        self.received_bytes += length as u64;
        (self.waited, self.progress_bytes) = (self.waited + began.elapsed(), self.progress_bytes + length);
        if self.progress_bytes >= PROGRESS_BYTES {
            (self.waited, self.progress_bytes) = Default::default();
        }
        Ok(data)
    }
}

impl Digests {
    /// An object whose client names no algorithm gets CRC64NVME, as in S3.
    pub fn new(algorithm: Option<Algorithm>) -> Digests {
        Digests { md5: Md5::new(), hasher: Hasher::new(algorithm.unwrap_or(Algorithm::Crc64Nvme)) }
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.md5.update(bytes);
        self.hasher.update(bytes);
    }

    pub fn finish(self) -> ([u8; 16], Checksum) {
        (self.md5.finalize().into(), self.hasher.finish())
    }
}

impl Request<'_> {
    /// The length of its data, if that is known.
    pub fn size(&self) -> Result<Option<u64>> {
        if self.body.decoder.is_some() {
            return self.parsed_header("x-amz-decoded-content-length", text::number);
        }
        // Otherwise the framing of the chunks would be stored as data.
        let is_plain = !self.has_header("x-amz-decoded-content-length") && !self.has_header("x-amz-trailer");
        Code::InvalidRequest
            .unless(is_plain, "a body in chunks needs a signed x-amz-content-sha256 that begins with STREAMING-")?;
        if self.has_header("transfer-encoding") {
            return Ok(None);
        }
        let missing = || Code::MissingContentLength.with("the request has no Content-Length");
        self.parsed_header("content-length", text::number)?.ok_or_else(missing).map(Some)
    }

    /// The one in a header, with its algorithm.
    pub fn checksum(&self) -> Result<Option<(Algorithm, String)>> {
        let mut names = self.headers.keys().filter_map(|name| Some((algorithm_of_header(name.as_str())?, name)));
        let first = names.next();
        Code::InvalidRequest.unless(names.next().is_none(), "a request has one checksum")?;
        first.map(|(algorithm, name)| Ok((algorithm, self.header(name.as_str())?.unwrap_or_default()))).transpose()
    }

    pub fn expected(&self) -> Result<Expected> {
        let (algorithm, checksum) = self.checksum()?.unzip();
        let trailer =
            self.parsed_header("x-amz-trailer", |_, name| algorithm_of_header(name).ok_or_else(other_algorithm))?;
        Code::InvalidRequest.unless(algorithm.is_none() || trailer.is_none(), "a request has one checksum")?;
        self.parsed_header("x-amz-sdk-checksum-algorithm", named_algorithm)?;
        Ok(Expected { algorithm: algorithm.or(trailer), checksum, ..self.expected_md5()? })
    }

    pub fn expected_md5(&self) -> Result<Expected> {
        let invalid = || Code::InvalidDigest.with("Content-MD5 is not an MD5 in base64");
        let parse = |_: &str, text: &str| {
            BASE64_STANDARD.decode(text).ok().and_then(|md5| md5.try_into().ok()).ok_or_else(invalid)
        };
        Ok(Expected { md5: self.parsed_header("content-md5", parse)?, ..Expected::default() })
    }

    pub async fn xml(&mut self) -> Result<Element> {
        let expected = self.expected()?;
        self.optional_xml(&expected).await?.ok_or_else(|| Code::MalformedXML.with("the request has no body"))
    }

    /// `None`: the body is empty.
    pub async fn optional_xml(&mut self, expected: &Expected) -> Result<Option<Element>> {
        let too_long = || Code::MalformedXML.with("the XML of a request has at most 4 MiB");
        let document = self.document(expected, XML_BYTES_MAX, too_long).await?;
        (!document.is_empty()).then(|| Element::parse(&document)).transpose()
    }

    /// The whole body, verified.
    pub async fn document(&mut self, expected: &Expected, bytes_max: u64, too_long: fn() -> Error) -> Result<Vec<u8>> {
        self.refuse_strangers().await?;
        let declared = self.parsed_header("content-length", text::number)?.unwrap_or(bytes_max);
        if declared > bytes_max {
            return Err(too_long());
        }
        let mut document = Vec::new();
        let mut digests = Digests::new(expected.algorithm);
        let mut room = None;
        while let Some(bytes) = self.body.next().await? {
            if room.is_none() {
                room = Some(self.limits.uploads.take(declared as usize).await?);
            }
            if (document.len() + bytes.len()) as u64 > declared {
                return Err(too_long());
            }
            digests.update(&bytes);
            document.extend_from_slice(&bytes);
        }
        self.body.verify(expected, &digests.finish())?;
        Ok(document)
    }
}

pub fn named_algorithm(_: &str, name: &str) -> Result<Algorithm> {
    Algorithm::named(name.trim()).ok_or_else(other_algorithm)
}

pub fn algorithm_of_header(name: &str) -> Option<Algorithm> {
    let (start, algorithm) = name.trim().rsplit_once('-')?;
    if start.eq_ignore_ascii_case("x-amz-checksum") { Algorithm::named(algorithm) } else { None }
}

fn other_algorithm() -> Error {
    Code::NotImplemented.with("the supported checksums are CRC32, CRC32C, CRC64NVME, MD5, SHA1, SHA256 and SHA512")
}
