//! The address of a backup store, and the client for it.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, RetryConfig};

use crate::Error;

/// One of these must be set. Otherwise the client would wait for the metadata service of a cloud that may not be there.
const CREDENTIALS: [AmazonS3ConfigKey; 5] = [
    AmazonS3ConfigKey::AccessKeyId,
    AmazonS3ConfigKey::WebIdentityTokenFile,
    AmazonS3ConfigKey::ContainerCredentialsRelativeUri,
    AmazonS3ConfigKey::ContainerCredentialsFullUri,
    AmazonS3ConfigKey::MetadataEndpoint,
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    /// Endpoint, region and credentials are those of the `AWS_*` environment variables.
    S3 {
        bucket: String,
        prefix: Path,
    },
}

impl Location {
    pub(crate) fn connect(&self) -> Result<Arc<dyn ObjectStore>, Error> {
        let invalid = |why: String| Error::Location { location: self.to_string(), why };
        match self {
            Location::Directory(path) if !path.is_dir() => Err(Error::NoStore { location: self.to_string() }),
            Location::Directory(path) => {
                let directory = LocalFileSystem::new_with_prefix(path).map_err(|error| invalid(error.to_string()))?;
                Ok(Arc::new(directory.with_fsync(true)))
            }
            Location::S3 { bucket, prefix } => {
                let client = s3(AmazonS3Builder::from_env().with_bucket_name(bucket)).map_err(invalid)?;
                Ok(Arc::new(PrefixStore::new(client, prefix.clone())))
            }
        }
    }
}

fn s3(builder: AmazonS3Builder) -> Result<impl ObjectStore, String> {
    if CREDENTIALS.iter().all(|key| builder.get_config_value(key).is_none()) {
        return Err("there are no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".into());
    }
    let endpoint = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    let endpoint = endpoint.iter().find_map(|key| builder.get_config_value(key));
    let is_plain = endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
    if let Some(endpoint) = endpoint.filter(|endpoint| !is_plain && !endpoint.starts_with("https://")) {
        return Err(format!("the endpoint {endpoint:?} in AWS_ENDPOINT_URL must begin with https:// or http://"));
    }
    // It is installed already if another store was opened before.
    _ = rustls::crypto::ring::default_provider().install_default();
    // `Objects` repeats operations, and has time limits that depend on their size.
    let builder = builder
        .with_allow_http(is_plain)
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
        .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), "1day");
    builder.build().map_err(|error| error.to_string())
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Location, Error> {
        let invalid = |why: &str| Error::Location { location: text.to_owned(), why: why.to_owned() };
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("file", text));
        match scheme.to_ascii_lowercase().as_str() {
            "file" if !rest.is_empty() => Ok(Location::Directory(rest.into())),
            "s3" => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                if bucket.is_empty()
                    || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
                {
                    return Err(invalid("write s3://BUCKET/PREFIX, and the server's address in AWS_ENDPOINT_URL"));
                }
                let prefix = Path::parse(prefix).map_err(|error| invalid(&error.to_string()))?;
                Ok(Location::S3 { bucket: bucket.to_owned(), prefix })
            }
            _ => Err(invalid("write a directory, or s3://BUCKET/PREFIX with the server's address in AWS_ENDPOINT_URL")),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => write!(f, "{}", path.display()),
            Location::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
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
        ] {
            assert_eq!(parse(text).as_deref(), Some(parsed));
        }
        for text in ["", "s3://", "s3://host:9000/shop", "s3://shop/a/../b", "https://host/shop", "gs://shop"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn missing_credentials_and_an_endpoint_without_a_scheme_are_refused_by_name() {
        let builder = AmazonS3Builder::new().with_bucket_name("shop");
        assert!(s3(builder.clone()).unwrap_err().contains("AWS_ACCESS_KEY_ID"));
        let builder = builder.with_access_key_id("a").with_secret_access_key("b").with_endpoint("127.0.0.1:9000");
        assert!(s3(builder).unwrap_err().contains("must begin with https://"));
    }
}
