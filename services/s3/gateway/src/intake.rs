//! [`Intake`]: stores the data of one object or part, whether it comes from a body, a form or another object.

use holdfast_s3_data::{Stored, Upload};
use holdfast_s3_engine::bodies::{BODY_BYTES_MAX, NewBody};
use holdfast_s3_engine::checksum::{Algorithm, Checksum, ETag};
use holdfast_s3_engine::conditions::Conditions;
use holdfast_s3_engine::objects::{PrepareWrite, Prepared, PutObject, Written};
use holdfast_s3_engine::uploads::PutPart;
use holdfast_s3_engine::versions::{Attributes, Id};
use holdfast_s3_engine::{Code, Millis, Result};
use holdfast_service_names::s3::SEGMENT_BYTES;

use crate::encryption::{OptionalKey, check_key};
use crate::limits::Reservation;
use crate::request::Request;
use crate::request::body::Digests;

/// A longer body is asked for only when the index would take it. For a shorter one that call would cost more than it saves.
const UNPREPARED_BYTES_MAX: u64 = 64 << 10;
/// A body of unknown length is compared with the quota after each of this many bytes.
const UNCHECKED_BYTES_MAX: u64 = 16 << 20;

pub struct Destination {
    pub conditions: Conditions,
    pub key: OptionalKey,
    /// The upload and the number of a part.
    part: Option<(Id, u16)>,
}

pub struct Intake<'a> {
    /// The one that the client has asked for, here or for the whole upload.
    pub algorithm: Option<Algorithm>,
    pub received_bytes: u64,
    destination: Destination,
    upload: Upload,
    digests: Digests,
    reservation: Reservation<'a>,
    /// `None`: the index has known the size from the start.
    checked_bytes: Option<u64>,
}

/// Data that is durable and verified.
pub struct Received {
    pub etag: ETag,
    pub checksum: Checksum,
    pub conditions: Conditions,
    stored: Stored,
}

impl<'a> Request<'a> {
    pub async fn begin_intake(
        &self,
        destination: Destination,
        size: Option<u64>,
        algorithm: Option<Algorithm>,
    ) -> Result<Intake<'a>> {
        self.require_format_for(algorithm)?;
        let mut prepared = Prepared::default();
        if self.key.is_none() || destination.part.is_some() || size.is_none_or(|size| size > UNPREPARED_BYTES_MAX) {
            prepared = self.prepare(size.unwrap_or(0), &destination).await?;
        }
        let algorithm = algorithm.or(prepared.algorithm);
        let mut reservation = self.tenants.uncommitted.reserve(prepared.quotas);
        // A long body takes a whole segment with its first piece.
        reservation.raise_to(size.unwrap_or(0).min(SEGMENT_BYTES))?;
        Ok(Intake {
            received_bytes: 0,
            algorithm,
            upload: self.client.upload(&self.limits.uploads, size, destination.key.clone()).await?,
            destination,
            digests: Digests::new(algorithm),
            reservation,
            checked_bytes: size.is_none().then_some(0),
        })
    }

    pub async fn prepare(&self, size: u64, Destination { conditions, key, part }: &Destination) -> Result<Prepared> {
        Code::EntityTooLarge
            .unless(size <= BODY_BYTES_MAX, "one request writes at most 5 GiB: use a multipart upload")?;
        let prepared = self
            .ask(PrepareWrite { name: self.name.clone(), size, conditions: conditions.clone(), part: *part })
            .await?;
        if part.is_some() {
            check_key(key, prepared.key_digest.as_deref())?;
        }
        Ok(prepared)
    }

    pub fn require_format_for(&self, algorithm: Option<Algorithm>) -> Result<()> {
        if algorithm.is_some_and(Algorithm::needs_format_2) { self.require_format_2() } else { Ok(()) }
    }
}

impl Destination {
    pub fn object(request: &mut Request<'_>) -> Result<Destination> {
        Ok(Destination { conditions: request.conditions("")?, key: request.key_for_writing()?, part: None })
    }

    pub fn part(upload: Id, number: u16, key: OptionalKey) -> Destination {
        Destination { conditions: Conditions::default(), key, part: Some((upload, number)) }
    }
}

impl Intake<'_> {
    pub async fn write(&mut self, request: &Request<'_>, bytes: &[u8]) -> Result<()> {
        self.received_bytes += bytes.len() as u64;
        self.reservation.raise_to(self.received_bytes)?;
        self.digests.update(bytes);
        self.upload.write(bytes).await?;
        if self.checked_bytes.is_none_or(|checked| self.received_bytes < checked + UNCHECKED_BYTES_MAX) {
            return Ok(());
        }
        self.checked_bytes = Some(self.received_bytes);
        match request.prepare(self.received_bytes, &self.destination).await {
            // The body has taken its space in the store already.
            Err(error) if error.code != Code::InsufficientStorage => Err(error),
            _ => Ok(()),
        }
    }

    /// `verify` gets the MD5 and the checksum of the data.
    pub async fn finish(self, verify: impl FnOnce(&([u8; 16], Checksum)) -> Result<()>) -> Result<Received> {
        let digests = self.digests.finish();
        verify(&digests)?;
        let (md5, checksum) = digests;
        let etag = ETag { md5: self.destination.key.map_or(md5, |key| key.etag(&md5)), parts: 0 };
        Ok(Received { etag, checksum, conditions: self.destination.conditions, stored: self.upload.finish().await? })
    }
}

impl Received {
    pub async fn commit_object(self, request: &Request<'_>, attributes: Attributes) -> Result<Written> {
        let Received { etag, checksum, conditions, stored } = self;
        let body = |pieces| NewBody { pieces, md5: etag.md5, checksum: checksum.clone() };
        let call = |pieces, slices| PutObject {
            name: request.name.clone(),
            body: body(pieces),
            attributes,
            conditions,
            slices,
        };
        let written = stored.commit(request.origin(), call).await?;
        // The index keeps none of an encrypted object.
        Ok(Written { checksum: Some(checksum), ..written })
    }

    /// Returns the time.
    pub async fn commit_part(self, request: &Request<'_>, upload: Id, number: u16) -> Result<Millis> {
        let body = |pieces| NewBody { pieces, md5: self.etag.md5, checksum: self.checksum };
        let call = |pieces, slices| PutPart { name: request.name.clone(), upload, number, body: body(pieces), slices };
        self.stored.commit(request.origin(), call).await
    }
}
