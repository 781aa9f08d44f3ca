//! [`Stored`]: how clients reach a store, with the secrets of its certificates. It is a row of the index.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use holdfast_s3_data::Client;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::state::{Configure, Status};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use holdfast_wire_transport::clients;
use holdfast_wire_transport::pki::Authority;
use prost::Message;
use tokio_rustls::rustls::ServerConfig;

const NAMES_MAX: usize = 16;
const CERTIFICATE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct Stored {
    /// The volume that they belong to. In any other one, the store is a clone or a restore.
    #[prost(string, tag = "1")]
    pub volume_id: String,
    #[prost(message, required, tag = "2")]
    pub values: v1::S3Settings,
    #[prost(string, tag = "3")]
    pub authority_certificate: String,
    #[prost(string, tag = "4")]
    authority_key: String,
}

impl Stored {
    /// The defaults, with a new authority.
    pub fn new(volume: VolumeId) -> Result<Stored> {
        let authority = Authority::create(&format!("S3 store {volume}"), clients::validity(50))?;
        let (authority_certificate, authority_key) = (authority.certificate_pem().into(), authority.key_pem().into());
        Ok(Stored { volume_id: volume.to_string(), values: Default::default(), authority_certificate, authority_key })
    }

    pub fn of(status: &Status) -> Result<Option<Stored>> {
        status.settings.as_deref().map(Stored::decode).transpose().context("read its settings")
    }

    /// A status has no private key, so values without one keep that of their certificate.
    pub fn with_values(self, mut values: v1::S3Settings) -> Result<Stored> {
        if values.certificate_key.is_empty() && values.certificate == self.values.certificate {
            values.certificate_key.clone_from(&self.values.certificate_key);
        }
        ensure!(values.names.len() <= NAMES_MAX, "names: at most {NAMES_MAX} are allowed");
        for name in values.names.iter().chain([&values.domain].into_iter().filter(|domain| !domain.is_empty())) {
            ensure!(clients::is_server_name(name), "{name:.100?} is neither a host name nor an IP address");
        }
        ensure!(values.domain.parse::<IpAddr>().is_err(), "domain: a host name is expected");
        let is_short = values.certificate.len() + values.certificate_key.len() <= CERTIFICATE_BYTES_MAX;
        ensure!(is_short, "the certificate and its key have at most 64 KiB");
        let stored = Stored { values, ..self };
        stored.tls([127, 0, 0, 1].into()).context("the certificate or its key cannot be used")?;
        Ok(stored)
    }

    /// For the server at this address.
    pub fn tls(&self, own_address: IpAddr) -> Result<Arc<ServerConfig>> {
        let v1::S3Settings { names, domain, certificate, certificate_key, .. } = self.values.clone();
        if !certificate.is_empty() {
            return Ok(clients::http_server(&(certificate, certificate_key))?);
        }
        // `localhost` is for a forwarded port.
        let own = [own_address.to_string(), "localhost".into(), "127.0.0.1".into(), "::1".into()];
        let of_domain = (!domain.is_empty()).then(|| [format!("*.{domain}"), domain]).into_iter().flatten();
        let names: Vec<_> = names.into_iter().chain(own).chain(of_domain).collect();
        let authority = Authority::from_pem(&self.authority_certificate, &self.authority_key)?;
        Ok(clients::http_server(&clients::issue_to_server(&authority, &names)?)?)
    }

    pub async fn save(&self, client: &Client) -> Result<()> {
        let store_id = u128::from(getrandom::u64()?) << 64 | u128::from(getrandom::u64()?) | 1;
        let (settings, day) = (self.encode_to_vec(), u64::from(self.values.day_seconds) * 1000);
        Ok(client.ask(&Caller::Server, Configure { store_id, settings, day }).await?)
    }
}
