//! [`Authenticator`]: finds the access key of a request, and verifies its signature.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use holdfast_service_signature::{self as signature, Authorization, Claim, Head, SKEW_MS_MAX, Secret, Time};
use holdfast_table_engine::{AccessKey, Error};
use holdfast_table_parts::{Client, Freshness};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::refusal::{Code, Refusal, Result};

const SERVICE: &str = "dynamodb";
/// Anybody can cause a lookup at the parts with a wrong key or signature, so only a few run at once.
const LOOKUPS_MAX: usize = 4;
const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(10);
/// Keys that were deleted and never used again would otherwise stay for ever.
const SECRETS_MAX: usize = 4096;

pub struct Authenticator {
    client: Arc<Client>,
    /// By the identifier of the key. Each keeps its derived key, which saves four HMACs in a request.
    secrets: Mutex<BTreeMap<String, Arc<Secret>>>,
    lookups: Semaphore,
}

pub struct Signatory {
    key: Arc<AccessKey>,
    secret: Arc<Secret>,
}

impl Authenticator {
    pub fn new(client: Arc<Client>) -> Self {
        Self { client, secrets: Mutex::default(), lookups: Semaphore::new(LOOKUPS_MAX) }
    }

    /// Finds the key that a request names. This needs no body, so that none is kept for an unknown key.
    pub async fn identify(&self, claim: &Claim) -> Result<Signatory> {
        let secret = self.secrets.lock().get(&claim.key_id).cloned();
        if let Some(secret) = secret {
            match self.client.key(&claim.key_id, Freshness::Cached).await {
                Ok(key) if key.secret == secret.text() => return Ok(Signatory { key, secret }),
                Ok(_) | Err(Error::UnknownKey) => self.forget(&claim.key_id),
                Err(error) => return Err(error.into()),
            }
        }
        self.look_up(&claim.key_id).await
    }

    pub async fn verify(
        &self,
        signatory: Signatory,
        claim: &Claim,
        head: &Head<'_>,
        body_hash: &str,
    ) -> Result<Arc<AccessKey>> {
        if verify_signature(claim, head, body_hash, &signatory.secret).is_ok() {
            return Ok(signatory.key);
        }
        // The key may have a new secret.
        let signatory = self.look_up(&claim.key_id).await?;
        verify_signature(claim, head, body_hash, &signatory.secret)?;
        Ok(signatory.key)
    }

    /// Makes the next request with this key ask the parts.
    pub fn forget(&self, key_id: &str) {
        self.secrets.lock().remove(key_id);
    }

    async fn look_up(&self, key_id: &str) -> Result<Signatory> {
        let Ok(_turn) = tokio::time::timeout(LOOKUP_WAIT_MAX, self.lookups.acquire()).await else {
            return Err(
                Code::Throttling.with("Too many requests wait for the check of their access keys: repeat this one")
            );
        };
        let key = self.client.key(key_id, Freshness::Latest).await?;
        let secret = Arc::new(Secret::new(&key.secret));
        let mut secrets = self.secrets.lock();
        if secrets.len() >= SECRETS_MAX {
            secrets.clear();
        }
        secrets.insert(key.id.clone(), Arc::clone(&secret));
        Ok(Signatory { key, secret })
    }
}

impl From<signature::Error> for Refusal {
    fn from(error: signature::Error) -> Self {
        match error {
            signature::Error::Skewed { time_ms, now_ms } => Code::InvalidSignature.with(skew_message(time_ms, now_ms)),
            signature::Error::WrongSignature => Code::InvalidSignature.with(
                "The request signature we calculated does not match the signature you provided. Check your AWS Secret \
                 Access Key and signing method, and that no proxy changes the host.",
            ),
            signature::Error::AmbiguousHeader(_)
            | signature::Error::OtherAlgorithm { .. }
            | signature::Error::Malformed(_)
            | signature::Error::NoTime
            | signature::Error::NoHost
            | signature::Error::UnsignedHeader(_) => Code::IncompleteSignature.with(error.to_string()),
        }
    }
}

/// Reads the signature of a request. It must cover the operation, or a GetItem could be replayed as a DeleteItem.
pub fn claim_of(head: &Head<'_>) -> Result<Claim> {
    let Some(header) = head.header("authorization")? else {
        return Err(Code::MissingAuthenticationToken.with("Request is missing Authentication Token"));
    };
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let claim = Authorization::new(head, header, now_ms)?.claim(SERVICE)?;
    claim.check_coverage(head, |name| name == "x-amz-target")?;
    Ok(claim)
}

/// Amazon's endpoints have no port, so some clients, such as aiodynamo, sign the host without the port that they send.
fn verify_signature(claim: &Claim, head: &Head<'_>, body_hash: &str, secret: &Secret) -> Result<()> {
    let Err(error) = claim.verify(head, body_hash, secret) else { return Ok(()) };
    let host_and_port = head.header("host")?.and_then(|host| host.rsplit_once(':'));
    let (host, _) = host_and_port.filter(|(_, port)| port.parse::<u16>().is_ok()).ok_or(error)?;
    let headers =
        head.headers.iter().map(|&(name, value)| (name, if name == "host" { host.as_bytes() } else { value }));
    claim.verify(&Head { headers: headers.collect(), ..*head }, body_hash, secret)?;
    Ok(())
}

/// Some SDKs correct their clock by the time in the parentheses.
fn skew_message(time_ms: u64, now_ms: u64) -> String {
    let time = Time::from_ms(time_ms);
    let now = Time::from_ms(now_ms);
    if time_ms < now_ms {
        let limit = Time::from_ms(now_ms - SKEW_MS_MAX);
        return format!("Signature expired: {time} is now earlier than {limit} ({now} - 15 min.)");
    }
    let limit = Time::from_ms(now_ms + SKEW_MS_MAX);
    format!("Signature not yet current: {time} is still later than {limit} ({now} + 15 min.)")
}
