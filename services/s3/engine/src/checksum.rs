//! The checksums and ETags of S3, also those of objects that are made of parts.

use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use crc_fast::CrcAlgorithm;
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize};
use sha1::Sha1;
use sha2::{Sha256, Sha512};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
    Md5,
    Sha512,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    pub algorithm: Algorithm,
    /// A CRC is big-endian.
    pub digest: Vec<u8>,
    /// It is the checksum of the checksums of this many parts. Zero: it is that of the data.
    pub parts: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ETag {
    pub md5: [u8; 16],
    /// As in [`Checksum`].
    pub parts: u16,
}

pub struct Hasher(Algorithm, Box<Digest>);

#[allow(clippy::large_enum_variant, reason = "it is boxed")]
enum Digest {
    Crc(crc_fast::Digest),
    Sha1(Sha1),
    Sha256(Sha256),
    Md5(Md5),
    Sha512(Sha512),
}

impl Algorithm {
    pub const ALL: [Algorithm; 7] = [
        Algorithm::Crc32,
        Algorithm::Crc32c,
        Algorithm::Crc64Nvme,
        Algorithm::Sha1,
        Algorithm::Sha256,
        Algorithm::Md5,
        Algorithm::Sha512,
    ];

    pub fn named(name: &str) -> Option<Algorithm> {
        Algorithm::ALL.into_iter().find(|algorithm| algorithm.name().eq_ignore_ascii_case(name))
    }

    pub fn name(self) -> &'static str {
        match self {
            Algorithm::Crc32 => "CRC32",
            Algorithm::Crc32c => "CRC32C",
            Algorithm::Crc64Nvme => "CRC64NVME",
            Algorithm::Sha1 => "SHA1",
            Algorithm::Sha256 => "SHA256",
            Algorithm::Md5 => "MD5",
            Algorithm::Sha512 => "SHA512",
        }
    }

    pub fn needs_format_2(self) -> bool {
        matches!(self, Algorithm::Md5 | Algorithm::Sha512)
    }

    /// Only then does the checksum of an object follow from those of its parts.
    pub fn is_crc(self) -> bool {
        self.crc().is_some()
    }

    fn crc(self) -> Option<CrcAlgorithm> {
        match self {
            Algorithm::Crc32 => Some(CrcAlgorithm::Crc32IsoHdlc),
            Algorithm::Crc32c => Some(CrcAlgorithm::Crc32Iscsi),
            Algorithm::Crc64Nvme => Some(CrcAlgorithm::Crc64Nvme),
            Algorithm::Sha1 | Algorithm::Sha256 | Algorithm::Md5 | Algorithm::Sha512 => None,
        }
    }

    fn crc_digest(self, crc: u64) -> Vec<u8> {
        crc.to_be_bytes()[if self == Algorithm::Crc64Nvme { 0 } else { 4 }..].to_vec()
    }
}

impl Checksum {
    /// `parts`: the digest and the size of each.
    pub(crate) fn of_parts(algorithm: Algorithm, is_composite: bool, parts: &[(&[u8], u64)]) -> Checksum {
        let Some(crc) = algorithm.crc().filter(|_| !is_composite) else {
            let mut hasher = Hasher::new(algorithm);
            parts.iter().for_each(|(digest, _)| hasher.update(digest));
            return Checksum { parts: parts.len() as u16, ..hasher.finish() };
        };
        let number = |digest: &[u8]| digest.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        // The CRC of no bytes is zero for all three.
        let whole = parts
            .iter()
            .filter(|(_, size)| *size > 0)
            .fold(0, |whole, (digest, size)| crc_fast::checksum_combine(crc, whole, number(digest), *size));
        Checksum { algorithm, digest: algorithm.crc_digest(whole), parts: 0 }
    }

    /// `text` is in base64, and may leave out the number of parts.
    pub fn matches(&self, text: &str) -> bool {
        text == self.to_string() || text == BASE64_STANDARD.encode(&self.digest)
    }

    pub fn kind(&self) -> &'static str {
        if self.parts == 0 { "FULL_OBJECT" } else { "COMPOSITE" }
    }
}

impl ETag {
    pub(crate) fn of_parts(parts: &[[u8; 16]]) -> ETag {
        ETag { md5: Md5::digest(parts.as_flattened()).into(), parts: parts.len() as u16 }
    }

    /// `list`: the value of a header such as `If-Match`, with or without quotes.
    pub fn is_in(&self, list: &str) -> bool {
        let own = self.to_string();
        let tags = list.split(',').map(|tag| tag.trim().trim_start_matches("W/").trim_matches('"'));
        tags.into_iter().any(|tag| tag == "*" || tag.eq_ignore_ascii_case(&own))
    }
}

impl Hasher {
    pub fn new(algorithm: Algorithm) -> Hasher {
        let digest = match algorithm.crc() {
            Some(crc) => Digest::Crc(crc_fast::Digest::new(crc)),
            None if algorithm == Algorithm::Sha1 => Digest::Sha1(Sha1::new()),
            None if algorithm == Algorithm::Md5 => Digest::Md5(Md5::new()),
            None if algorithm == Algorithm::Sha512 => Digest::Sha512(Sha512::new()),
            None => Digest::Sha256(Sha256::new()),
        };
        Hasher(algorithm, Box::new(digest))
    }

    pub fn update(&mut self, bytes: &[u8]) {
        match &mut *self.1 {
            Digest::Crc(crc) => crc.update(bytes),
            Digest::Sha1(sha) => sha.update(bytes),
            Digest::Sha256(sha) => sha.update(bytes),
            Digest::Md5(md5) => md5.update(bytes),
            Digest::Sha512(sha) => sha.update(bytes),
        }
    }

    pub fn finish(self) -> Checksum {
        let digest = match *self.1 {
            Digest::Crc(crc) => self.0.crc_digest(crc_fast::Digest::finalize(&crc)),
            Digest::Sha1(sha) => sha.finalize().to_vec(),
            Digest::Sha256(sha) => sha.finalize().to_vec(),
            Digest::Md5(md5) => md5.finalize().to_vec(),
            Digest::Sha512(sha) => sha.finalize().to_vec(),
        };
        Checksum { algorithm: self.0, digest, parts: 0 }
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_parts(f, &BASE64_STANDARD.encode(&self.digest), self.parts)
    }
}

/// Without its quotes.
impl fmt::Display for ETag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_parts(f, &format_args!("{:032x}", u128::from_be_bytes(self.md5)), self.parts)
    }
}

fn write_with_parts(f: &mut fmt::Formatter<'_>, digest: &dyn fmt::Display, parts: u16) -> fmt::Result {
    if parts == 0 { write!(f, "{digest}") } else { write!(f, "{digest}-{parts}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksum(algorithm: Algorithm, bytes: &[u8]) -> Checksum {
        let mut hasher = Hasher::new(algorithm);
        hasher.update(bytes);
        hasher.finish()
    }

    /// The check values are those of the catalogue of CRC algorithms.
    #[test]
    fn the_crc_of_an_object_follows_from_those_of_its_parts() {
        for (algorithm, expected) in [
            (Algorithm::Crc32, &0xcbf4_3926_u32.to_be_bytes()[..]),
            (Algorithm::Crc32c, &0xe306_9283_u32.to_be_bytes()),
            (Algorithm::Crc64Nvme, &0xae8b_1486_0a79_9888_u64.to_be_bytes()),
        ] {
            assert_eq!(checksum(algorithm, b"123456789").digest, expected);
            let parts = [&b"1234"[..], b"56789", b""].map(|part| (checksum(algorithm, part).digest, part.len() as u64));
            let parts: Vec<_> = parts.iter().map(|(digest, size)| (&digest[..], *size)).collect();
            assert_eq!(Checksum::of_parts(algorithm, false, &parts).digest, expected);
            assert!(Checksum::of_parts(algorithm, true, &parts).to_string().ends_with("-3"));
        }
    }
}
