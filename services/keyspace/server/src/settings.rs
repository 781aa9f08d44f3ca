//! [`Settings`]: how clients reach a keyspace, with the secrets of its certificates and tokens.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use holdfast_wire_transport::clients::{self, validity};
use holdfast_wire_transport::pki::{Authority, PkiError};
use parking_lot::Mutex;
use prost::Message;
use ring::hmac;
use tokio_rustls::rustls::ServerConfig;

const NAMES_MAX: usize = 16;
const URL_BYTES_MAX: usize = 512;
const PROGRESS_INTERVAL_MS_MIN: u32 = 100;
const PROGRESS_INTERVAL_MS_DEFAULT: u32 = 5_000;
/// More than a pool has, so that the cache is emptied only after servers have moved.
const MEMBERS_MAX: usize = 128;

pub(crate) struct Settings {
    pub values: v1::KeyspaceSettings,
    pub stored: Stored,
    pub token_key: hmac::Key,
    authority: Authority,
    /// By the member whose address the certificate has.
    of_members: Mutex<BTreeMap<IpAddr, Arc<ServerConfig>>>,
    update: Mutex<Option<Arc<Settings>>>,
}

/// The row with the settings.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct Stored {
    /// The volume that they belong to. In any other one, the keyspace is a clone or a restore.
    #[prost(string, tag = "1")]
    pub volume_id: String,
    #[prost(message, required, tag = "2")]
    pub values: v1::KeyspaceSettings,
    #[prost(string, tag = "3")]
    pub authority_certificate: String,
    #[prost(string, tag = "4")]
    pub authority_key: String,
    #[prost(bytes = "vec", tag = "5")]
    pub token_key: Vec<u8>,
}

impl Settings {
    pub fn new(stored: Stored) -> Result<Settings, PkiError> {
        Ok(Settings {
            values: stored.values.clone(),
            token_key: hmac::Key::new(hmac::HMAC_SHA256, &stored.token_key),
            authority: Authority::from_pem(&stored.authority_certificate, &stored.authority_key)?,
            of_members: Mutex::default(),
            update: Mutex::default(),
            stored,
        })
    }

    /// The settings of this row. They are kept, so that further connections share their certificate.
    pub fn updated(self: &Arc<Self>, stored: Stored) -> Result<Arc<Settings>, PkiError> {
        let mut update = self.update.lock();
        if let Some(known) = update.iter().chain([self]).find(|known| known.stored == stored) {
            return Ok(Arc::clone(known));
        }
        Ok(Arc::clone(update.insert(Arc::new(Settings::new(stored)?))))
    }

    pub fn progress_interval(&self) -> Duration {
        let milliseconds = Some(self.values.progress_interval_ms).filter(|ms| *ms > 0);
        Duration::from_millis(milliseconds.unwrap_or(PROGRESS_INTERVAL_MS_DEFAULT).into())
    }

    /// Whether a connection that began under these may go on under the others.
    pub fn admits_like(&self, other: &Settings) -> bool {
        (self.values.tls, &self.stored.authority_certificate) == (other.values.tls, &other.stored.authority_certificate)
    }

    /// For a client that has connected to this member. `None`: without TLS.
    pub fn tls(&self, member: IpAddr) -> Result<Option<Arc<ServerConfig>>, PkiError> {
        if self.values.tls() == v1::KeyspaceTls::None {
            return Ok(None);
        }
        let mut of_members = self.of_members.lock();
        if let Some(config) = of_members.get(&member) {
            return Ok(Some(Arc::clone(config)));
        }
        if of_members.len() >= MEMBERS_MAX {
            of_members.clear();
        }
        // `localhost` is for a forwarded port.
        let own = [member.to_string(), "localhost".into(), "127.0.0.1".into(), "::1".into()];
        let needs_certificate = self.values.tls() == v1::KeyspaceTls::Mutual;
        let config = clients::server(&self.authority, &[&self.values.names[..], &own].concat(), needs_certificate)?;
        Ok(Some(Arc::clone(of_members.entry(member).or_insert(config))))
    }

    pub fn issue(&self, user: &str) -> Result<v1::Credentials, PkiError> {
        let (certificate, key) = clients::issue(&self.authority, user, validity(10))?;
        Ok(v1::Credentials { authority: self.stored.authority_certificate.clone(), certificate, key })
    }
}

impl Stored {
    /// With new secrets.
    pub fn new(volume: VolumeId, values: v1::KeyspaceSettings) -> Result<Stored> {
        let (authority, mut token_key) = (Authority::create(&format!("keyspace {volume}"), validity(50))?, vec![0; 32]);
        getrandom::fill(&mut token_key)?;
        let (authority_certificate, authority_key) = (authority.certificate_pem().into(), authority.key_pem().into());
        Ok(Stored { volume_id: volume.to_string(), values, authority_certificate, authority_key, token_key })
    }
}

pub(crate) fn validate(values: &v1::KeyspaceSettings) -> Result<()> {
    ensure!(v1::KeyspaceTls::try_from(values.tls).is_ok(), "tls: this server does not know the mode {}", values.tls);
    ensure!(values.names.len() <= NAMES_MAX, "names: at most {NAMES_MAX} are allowed");
    for name in &values.names {
        ensure!(clients::is_server_name(name), "names: {name:.100?} is neither a host name nor an IP address");
    }
    ensure!(values.url.len() <= URL_BYTES_MAX, "url: at most {URL_BYTES_MAX} bytes are allowed");
    ensure!(
        !(1..PROGRESS_INTERVAL_MS_MIN).contains(&values.progress_interval_ms),
        "progress_interval_ms: at least {PROGRESS_INTERVAL_MS_MIN} is expected"
    );
    Ok(())
}
