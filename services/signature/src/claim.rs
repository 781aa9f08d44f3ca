//! [`Claim`]: who a request says that it is from, and the proof of that.

use std::fmt;
use std::sync::LazyLock;

use chrono::format::{Item, Parsed, StrftimeItems};
use chrono::{DateTime, NaiveDateTime};
use sha2::{Digest as _, Sha256};

use crate::{Error, Head, Secret, SigningKey};

pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub const SKEW_MS_MAX: u64 = 15 * 60 * 1000;
const SIGNED_HEADERS_BYTES_MAX: usize = 16 << 10;
static TIME_FORMAT: LazyLock<Vec<Item<'_>>> = LazyLock::new(|| StrftimeItems::new("%Y%m%dT%H%M%SZ").collect());

pub struct Claim {
    pub key_id: String,
    /// `DATE/REGION/SERVICE/aws4_request`.
    pub scope: String,
    pub time: String,
    pub signed_headers: String,
    pub signature: String,
}

/// The header `authorization` of a request whose algorithm and time are valid.
pub struct Authorization<'a> {
    fields: &'a str,
    time: Time,
}

/// The time of a signature, which is written like `20130524T000000Z`.
#[derive(Clone, Copy)]
pub struct Time(NaiveDateTime);

impl Claim {
    /// Fails if the credential is for another service or day, or if the signed headers are not sorted.
    pub fn new(
        service: &str,
        credential: &str,
        time: Time,
        signed_headers: &str,
        signature: &str,
    ) -> Result<Claim, Error> {
        let time = time.to_string();
        let (key_id, scope) = credential.split_once('/').unwrap_or_default();
        let is_scope = match scope.split('/').collect::<Vec<_>>()[..] {
            [date, _, signed_service, "aws4_request"] => signed_service == service && time.get(..8) == Some(date),
            _ => false,
        };
        if !is_scope {
            return Err(Error::Malformed(format!(
                "the credential is not KEY/DATE/REGION/{service}/aws4_request, with the date of the request"
            )));
        }
        // A name that is repeated would multiply the work.
        if !signed_headers.split(';').is_sorted_by(|former, later| former < later)
            || signed_headers.len() > SIGNED_HEADERS_BYTES_MAX
        {
            return Err(Error::Malformed("the signed headers are not in the order of their names".into()));
        }
        Ok(Claim {
            key_id: key_id.into(),
            scope: scope.into(),
            time,
            signed_headers: signed_headers.into(),
            signature: signature.into(),
        })
    }

    /// What a client claims before it signs.
    pub fn unsigned(service: &str, region: &str, key_id: &str, now_ms: u64, signed_headers: &str) -> Claim {
        let time = Time::from_ms(now_ms).to_string();
        let scope = format!("{}/{region}/{service}/aws4_request", &time[..8]);
        Claim { key_id: key_id.into(), scope, time, signed_headers: signed_headers.into(), signature: String::new() }
    }

    /// Checks that the signature covers `host`, and each header of the request for which `needs_signature` holds.
    pub fn check_coverage(&self, head: &Head<'_>, needs_signature: fn(&str) -> bool) -> Result<(), Error> {
        head.header("host")?.ok_or(Error::NoHost)?;
        let mut names =
            head.headers.iter().map(|(name, _)| *name).filter(|name| *name == "host" || needs_signature(name));
        match names.find(|name| self.signed_headers.split(';').all(|signed_name| signed_name != *name)) {
            Some(name) => Err(Error::UnsignedHeader(name.into())),
            None => Ok(()),
        }
    }

    /// Checks the signature, and returns the key that made it. `payload` is the hash of the body, or what stands for it.
    pub fn verify(&self, head: &Head<'_>, payload: &str, secret: &Secret) -> Result<SigningKey, Error> {
        let key = secret.key(&self.scope);
        let is_valid = head
            .canonical_paths()
            .any(|path| key.has_signed(&self.text_to_sign(head, &path, payload), &self.signature));
        if is_valid { Ok(key) } else { Err(Error::WrongSignature) }
    }

    /// The signature that [`Self::verify`] accepts.
    pub fn sign(&self, head: &Head<'_>, payload: &str, secret: &Secret) -> String {
        secret.key(&self.scope).sign(&self.text_to_sign(head, head.path, payload))
    }

    fn text_to_sign(&self, head: &Head<'_>, path: &str, payload: &str) -> String {
        let request = hex::encode(Sha256::digest(head.canonical(path, &self.signed_headers, payload)));
        [ALGORITHM, &self.time, &self.scope, &request].join("\n")
    }
}

impl<'a> Authorization<'a> {
    /// Fails if `header` names another algorithm, or if the request has no time near `now_ms`.
    pub fn new(head: &Head<'_>, header: &'a str, now_ms: u64) -> Result<Self, Error> {
        let fields =
            header.strip_prefix(ALGORITHM).ok_or(Error::OtherAlgorithm { is_of_aws: header.starts_with("AWS") })?;
        let time = match head.header("x-amz-date")? {
            Some(time) => Time::parse(time),
            None => {
                head.header("date")?.and_then(|date| Some(Time(DateTime::parse_from_rfc2822(date).ok()?.naive_utc())))
            }
        };
        let time = time.ok_or(Error::NoTime)?;
        check_skew(time.ms(), now_ms)?;
        Ok(Self { fields, time })
    }

    /// Fails if a field is missing, and as [`Claim::new`] does.
    pub fn claim(&self, service: &str) -> Result<Claim, Error> {
        let field = |name: &str| {
            let value = self.fields.split(',').find_map(|field| field.trim().strip_prefix(name)?.strip_prefix('='));
            value.ok_or_else(|| Error::Malformed(format!("the authorization has no {name}")))
        };
        Claim::new(service, field("Credential")?, self.time, field("SignedHeaders")?, field("Signature")?)
    }
}

impl Time {
    pub fn from_ms(ms: u64) -> Time {
        Time(DateTime::from_timestamp_millis(ms as i64).unwrap_or_default().naive_utc())
    }

    pub fn parse(text: &str) -> Option<Time> {
        let mut fields = Parsed::new();
        chrono::format::parse(&mut fields, text, TIME_FORMAT.iter()).ok()?;
        fields.to_naive_datetime_with_offset(0).ok().map(Time)
    }

    /// The milliseconds since 1970, or zero for an earlier time.
    pub fn ms(self) -> u64 {
        self.0.and_utc().timestamp_millis().max(0) as u64
    }
}

impl fmt::Display for Time {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.format_with_items(TIME_FORMAT.iter()).fmt(formatter)
    }
}

/// Checks that a request was signed within [`SKEW_MS_MAX`] of now.
pub fn check_skew(time_ms: u64, now_ms: u64) -> Result<(), Error> {
    if now_ms.abs_diff(time_ms) <= SKEW_MS_MAX { Ok(()) } else { Err(Error::Skewed { time_ms, now_ms }) }
}
