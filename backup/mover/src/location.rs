//! The address of a backup store, and the client for it.
//!
//! Endpoints and credentials are those of the environment variables `AWS_*`, `AZURE_*` and `GOOGLE_*`. Some credentials
//! must be named: otherwise a client would wait for the metadata service of a cloud that may not be there.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::{HttpConnector as _, ReqwestConnector};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};

use crate::lock::Locker;
use crate::objects::Objects;
use crate::{Error, Options};

const FORMS: &str = "write a directory, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX; the address of \
                     an S3 server belongs in AWS_ENDPOINT_URL";
/// `Objects` has time limits that depend on the size of an operation.
const NO_TIMEOUT: &str = "1day";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    Bucket { service: Service, bucket: String, prefix: Path },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    S3,
    Azure,
    Gcs,
}

pub(crate) struct Client {
    pub(crate) objects: Arc<dyn ObjectStore>,
    /// The same as `objects`, if they are files.
    directory: Option<Arc<LocalFileSystem>>,
    /// Set for S3.
    pub(crate) locker: Option<Locker>,
}

impl Client {
    pub(crate) fn objects_with(&self, options: Options) -> Objects {
        Objects::new(Arc::clone(&self.objects), self.directory.clone(), options)
    }
}

impl Location {
    pub(crate) fn connect(&self, options: &Options) -> Result<Client, Error> {
        let invalid = |why: String| Error::Location { location: self.to_string(), why };
        if options.lock.is_some() && !matches!(self, Location::Bucket { service: Service::S3, .. }) {
            return Err(invalid("objects can be locked only in S3".into()));
        }
        #[expect(deprecated, reason = "ring has no post-quantum key exchange; CONTRIBUTING.md says why it is used")]
        let provider = rustls::crypto::ring::default_provider();
        // It is installed already if another store was opened before.
        _ = provider.install_default();
        let objects: Result<Arc<dyn ObjectStore>, String> = match self {
            Location::Directory(path) if !path.is_dir() => return Err(Error::NoStore { location: self.to_string() }),
            Location::Directory(path) => {
                let directory = LocalFileSystem::new_with_prefix(path).map_err(|error| invalid(error.to_string()))?;
                let directory = Arc::new(directory.with_fsync(true));
                return Ok(Client { objects: directory.clone(), directory: Some(directory), locker: None });
            }
            Location::Bucket { service: Service::S3, bucket, prefix } => {
                let builder = configure(AmazonS3Builder::from_env(), "AWS_", AmazonS3Builder::with_config);
                let builder = builder.map_err(invalid)?.with_bucket_name(bucket);
                return s3(builder, prefix, options.lock.is_some()).map_err(invalid);
            }
            Location::Bucket { service: Service::Azure, bucket, prefix } => {
                let builder =
                    configure(MicrosoftAzureBuilder::from_env(), "AZURE_", MicrosoftAzureBuilder::with_config);
                azure(builder.map_err(invalid)?.with_container_name(bucket)).map(|store| below(store, prefix))
            }
            Location::Bucket { service: Service::Gcs, bucket, prefix } => {
                let builder = GoogleCloudStorageBuilder::from_env();
                let builder = configure(builder, "GOOGLE_", GoogleCloudStorageBuilder::with_config);
                gcs(builder.map_err(invalid)?.with_bucket_name(bucket)).map(|store| below(store, prefix))
            }
        };
        Ok(Client { objects: objects.map_err(invalid)?, directory: None, locker: None })
    }
}

impl Service {
    fn scheme(self) -> &'static str {
        match self {
            Service::S3 => "s3",
            Service::Azure => "az",
            Service::Gcs => "gs",
        }
    }
}

fn below(store: impl ObjectStore, prefix: &Path) -> Arc<dyn ObjectStore> {
    Arc::new(PrefixStore::new(store, prefix.clone()))
}

/// Sets the variables with this prefix again, without the line ends that a Secret from a file has. The library panics on
/// values that it cannot put in a request.
fn configure<B, K: FromStr>(mut builder: B, prefix: &str, set: impl Fn(B, K, String) -> B) -> Result<B, String> {
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| name.starts_with(prefix)) else { continue };
        let Ok(key) = name.to_ascii_lowercase().parse() else { continue };
        builder = set(builder, key, setting(name, &value.to_string_lossy())?);
    }
    Ok(builder)
}

/// The error does not repeat the value, which may be a secret.
fn setting(name: &str, value: &str) -> Result<String, String> {
    let value = value.trim().trim_start_matches('\u{feff}');
    let has = |words: &[&str]| words.iter().any(|word| name.contains(word));
    let is_plain = |more: &str| value.chars().all(|letter| letter.is_ascii_alphanumeric() || more.contains(letter));
    let (is_valid, expected) = if has(&["ENDPOINT"]) {
        let is_url = !value.contains("://") || reqwest::Url::parse(value).is_ok();
        (is_url && is_plain("-._~:/[]%"), "an address such as https://s3.example.com:9000")
    } else if has(&["REGION", "ACCOUNT_NAME"]) {
        (is_plain("-._"), "a name of letters, digits and hyphens")
    } else {
        let is_sent = has(&["KEY_ID", "TOKEN"]) && !has(&["FILE"]);
        (!is_sent || value.bytes().all(|byte| byte.is_ascii_graphic()), "one line of ASCII without spaces")
    };
    if is_valid { Ok(value.to_owned()) } else { Err(format!("{name} must be {expected}")) }
}

/// `Objects` repeats operations.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// Whether the endpoint has no TLS.
fn is_plain(endpoint: Option<String>) -> Result<bool, String> {
    match endpoint {
        Some(endpoint) if endpoint.starts_with("http://") => Ok(true),
        Some(endpoint) if !endpoint.starts_with("https://") => {
            Err(format!("the endpoint {endpoint:?} must begin with https:// or http://"))
        }
        _ => Ok(false),
    }
}

fn s3(mut builder: AmazonS3Builder, prefix: &Path, locks: bool) -> Result<Client, String> {
    use AmazonS3ConfigKey as Key;
    let credentials = [
        Key::AccessKeyId,
        Key::WebIdentityTokenFile,
        Key::ContainerCredentialsRelativeUri,
        Key::ContainerCredentialsFullUri,
        Key::MetadataEndpoint,
    ];
    let first = |keys: &[Key]| keys.iter().find_map(|key| builder.get_config_value(key));
    first(&credentials).ok_or("there are no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
    let is_plain = is_plain(first(&[Key::S3Endpoint, Key::Endpoint]))?;
    let region = first(&[Key::Region, Key::DefaultRegion]).unwrap_or_else(|| "us-east-1".into());
    if locks {
        // A bucket with a default retention refuses writes without a checksum.
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let builder = builder.with_allow_http(is_plain).with_retry(no_retries());
    let bucket = builder.with_config(Key::Client(ClientConfigKey::Timeout), NO_TIMEOUT).build();
    let bucket = bucket.map_err(|error| error.to_string())?;
    let http = ReqwestConnector::default().connect(&ClientOptions::new().with_allow_http(is_plain));
    let http = http.map_err(|error| error.to_string())?;
    let locker = Some(Locker { bucket: bucket.clone(), http, prefix: prefix.clone(), region });
    Ok(Client { objects: below(bucket, prefix), directory: None, locker })
}

fn azure(builder: MicrosoftAzureBuilder) -> Result<impl ObjectStore, String> {
    use AzureConfigKey as Key;
    let credentials = [Key::AccessKey, Key::SasKey, Key::ClientSecret, Key::FederatedTokenFile, Key::MsiEndpoint];
    let is_set = |key: &Key| builder.get_config_value(key).is_some();
    if !is_set(&Key::AccountName) || !credentials.iter().any(is_set) {
        return Err("there are no credentials; set AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY".into());
    }
    let is_plain = is_plain(builder.get_config_value(&Key::Endpoint))?;
    let builder = builder.with_allow_http(is_plain).with_retry(no_retries());
    builder.with_config(Key::Client(ClientConfigKey::Timeout), NO_TIMEOUT).build().map_err(|error| error.to_string())
}

fn gcs(builder: GoogleCloudStorageBuilder) -> Result<impl ObjectStore, String> {
    use GoogleConfigKey as Key;
    let credentials = [Key::ServiceAccount, Key::ServiceAccountKey, Key::ApplicationCredentials];
    let is_named = credentials.iter().any(|key| builder.get_config_value(key).is_some());
    if !is_named && std::env::var_os("GCE_METADATA_HOST").is_none() {
        return Err("there are no credentials; set GOOGLE_SERVICE_ACCOUNT_KEY, or GCE_METADATA_HOST".into());
    }
    let builder = builder.with_retry(no_retries());
    builder.with_config(Key::Client(ClientConfigKey::Timeout), NO_TIMEOUT).build().map_err(|error| error.to_string())
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Location, Error> {
        let invalid = |why: &str| Error::Location { location: text.to_owned(), why: why.to_owned() };
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("file", text.trim_end_matches(['\r', '\n'])));
        if scheme.eq_ignore_ascii_case("file") && !rest.is_empty() {
            holdfast_types::paths::check_local(rest).map_err(|why| invalid(&format!("{why}; {FORMS}")))?;
            return Ok(Location::Directory(rest.into()));
        }
        let mut services = [Service::S3, Service::Azure, Service::Gcs].into_iter();
        let service = services.find(|service| scheme.eq_ignore_ascii_case(service.scheme())).ok_or(invalid(FORMS))?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty() || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
            return Err(invalid(FORMS));
        }
        let prefix = Path::parse(prefix).map_err(|error| invalid(&error.to_string()))?;
        Ok(Location::Bucket { service, bucket: bucket.to_owned(), prefix })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => std::path::absolute(path).as_deref().unwrap_or(path).display().fmt(f),
            Location::Bucket { service, bucket, prefix } => write!(f, "{}://{bucket}/{prefix}", service.scheme()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_directory_or_a_bucket() {
        let parse = |text: &str| text.parse::<Location>().map(|location| location.to_string()).ok();
        for (text, parsed) in [
            ("/mnt/my backups", "/mnt/my backups"),
            ("file:///mnt/b", "/mnt/b"),
            (" S3://shop/eu/1/\n", "s3://shop/eu/1"),
            ("s3://shop", "s3://shop/"),
            ("az://shop/a", "az://shop/a"),
            ("GS://shop/a", "gs://shop/a"),
        ] {
            assert_eq!(parse(text).as_deref(), Some(parsed));
        }
        for text in ["", "s3://", "s3://host:9000/shop", "s3://shop/a/../b", "https://host/shop", "nfs://shop"] {
            assert_eq!(parse(text), None, "{text}");
        }
        for text in ["s3:shop/a", "s3:/shop/a", "host:/export", "~/backups", "a\tb"] {
            assert_eq!(parse(text), None, "{text}");
        }
        assert_eq!(parse("b\r\n"), Some(std::env::current_dir().unwrap().join("b").display().to_string()));
    }

    #[test]
    fn settings_lose_their_line_ends_and_others_that_no_request_can_carry_are_refused_by_name() {
        assert_eq!(setting("AWS_ACCESS_KEY_ID", "id\r\n").as_deref(), Ok("id"));
        assert_eq!(setting("GOOGLE_SERVICE_ACCOUNT_KEY", "{\n}\n").as_deref(), Ok("{\n}"));
        let wrong = [("AWS_SESSION_TOKEN", "a\nb"), ("AWS_REGION", "eu west"), ("AWS_ENDPOINT_URL", "http://a:b")];
        for (name, value) in wrong {
            assert!(setting(name, value).is_err_and(|error| error.contains(name) && !error.contains(value)), "{name}");
        }
    }

    #[test]
    fn missing_credentials_and_an_endpoint_without_a_scheme_are_refused_by_name() {
        assert!(azure(MicrosoftAzureBuilder::new()).unwrap_err().contains("AZURE_STORAGE_ACCOUNT_KEY"));
        let s3 = |builder| s3(builder, &Path::default(), false).map(drop);
        let builder = AmazonS3Builder::new().with_bucket_name("shop");
        assert!(s3(builder.clone()).unwrap_err().contains("AWS_ACCESS_KEY_ID"));
        let builder = builder.with_access_key_id("a").with_secret_access_key("b").with_endpoint("127.0.0.1:9000");
        assert!(s3(builder).unwrap_err().contains("must begin with https://"));
    }
}
