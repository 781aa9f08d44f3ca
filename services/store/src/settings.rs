//! [`Stored`]: how clients reach a store, with the secrets of its certificates. It is a row of part 0.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use holdfast_service_names::Kind;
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
pub struct Stored<V: Settings> {
    /// The volume that they belong to. In any other one, the store is a clone or a restore.
    #[prost(string, tag = "1")]
    volume_id: String,
    #[prost(message, required, tag = "2")]
    pub values: V,
    #[prost(string, tag = "3")]
    pub authority_certificate: String,
    #[prost(string, tag = "4")]
    authority_key: String,
}

/// What an administrator sets for a store of one kind.
pub trait Settings: Message + Default + Clone + PartialEq {
    const KIND: Kind;

    fn tls(&self) -> TlsSettings<'_>;

    fn with_certificate_key(self, certificate_key: String) -> Self;
}

/// The settings that connections depend on. The API explains them.
pub struct TlsSettings<'a> {
    pub(crate) is_optional: bool,
    names: &'a [String],
    domain: Option<&'a String>,
    certificate: &'a str,
    certificate_key: &'a str,
}

impl<V: Settings> Stored<V> {
    /// The defaults, with a new authority.
    pub fn new(volume: VolumeId) -> Result<Stored<V>> {
        let authority = Authority::create(&format!("{} {volume}", V::KIND.noun()), clients::validity(50))?;
        Ok(Stored {
            volume_id: volume.to_string(),
            values: V::default(),
            authority_certificate: authority.certificate_pem().into(),
            authority_key: authority.key_pem().into(),
        })
    }

    pub fn of(row: Option<&[u8]>) -> Result<Option<Stored<V>>> {
        row.map(Stored::decode).transpose().context("read its settings")
    }

    /// A status has no private key, so values without one keep that of their certificate.
    pub fn with_values(self, mut values: V) -> Result<Stored<V>> {
        let former = self.values.tls();
        if values.tls().certificate_key.is_empty() && values.tls().certificate == former.certificate {
            values = values.with_certificate_key(former.certificate_key.to_owned());
        }
        values.tls().check()?;
        let stored = Stored { values, ..self };
        stored.tls([127, 0, 0, 1].into()).context("the certificate or its key cannot be used")?;
        Ok(stored)
    }

    /// Otherwise the store is a clone or a restore, and needs new settings.
    pub fn belongs_to(&self, first_part: VolumeId) -> bool {
        self.volume_id == first_part.to_string()
    }

    /// For a status.
    pub fn public_values(&self) -> V {
        self.values.clone().with_certificate_key(String::new())
    }

    /// For the server at this address.
    pub(crate) fn tls(&self, own_address: IpAddr) -> Result<Arc<ServerConfig>> {
        let TlsSettings { names, domain, certificate, certificate_key, .. } = self.values.tls();
        if !certificate.is_empty() {
            return Ok(clients::http_server(&(certificate.to_owned(), certificate_key.to_owned()))?);
        }
        // `localhost` is for a forwarded port.
        let own = [own_address.to_string(), "localhost".into(), "127.0.0.1".into(), "::1".into()];
        let of_domain = domain.into_iter().flat_map(|domain| [format!("*.{domain}"), domain.clone()]);
        let names: Vec<_> = names.iter().cloned().chain(own).chain(of_domain).collect();
        let authority = Authority::from_pem(&self.authority_certificate, &self.authority_key)?;
        Ok(clients::http_server(&clients::issue_to_server(&authority, &names)?)?)
    }
}

impl TlsSettings<'_> {
    fn check(&self) -> Result<()> {
        ensure!(self.names.len() <= NAMES_MAX, "names: at most {NAMES_MAX} are allowed");
        for name in self.names.iter().chain(self.domain) {
            ensure!(clients::is_server_name(name), "{name:.100?} is neither a host name nor an IP address");
        }
        ensure!(self.domain.is_none_or(|domain| domain.parse::<IpAddr>().is_err()), "domain: a host name is expected");
        let is_short = self.certificate.len() + self.certificate_key.len() <= CERTIFICATE_BYTES_MAX;
        ensure!(is_short, "the certificate and its key must have at most 64 KiB");
        Ok(())
    }
}

impl Settings for v1::S3Settings {
    const KIND: Kind = Kind::S3Store;

    fn tls(&self) -> TlsSettings<'_> {
        let Self { plain_http, names, certificate, certificate_key, .. } = self;
        let domain = Some(&self.domain).filter(|domain| !domain.is_empty());
        TlsSettings { is_optional: *plain_http, names, domain, certificate, certificate_key }
    }

    fn with_certificate_key(self, certificate_key: String) -> Self {
        Self { certificate_key, ..self }
    }
}

impl Settings for v1::TableSettings {
    const KIND: Kind = Kind::TableStore;

    fn tls(&self) -> TlsSettings<'_> {
        let Self { plain_http, names, certificate, certificate_key, .. } = self;
        TlsSettings { is_optional: *plain_http, names, domain: None, certificate, certificate_key }
    }

    fn with_certificate_key(self, certificate_key: String) -> Self {
        Self { certificate_key, ..self }
    }
}
