//! Arguments that S3 stores and table stores have in common.

use std::path::PathBuf;

use clap::Args;

#[derive(Args, Default)]
pub struct StoreConnections {
    /// How clients connect (default: required)
    #[arg(long, ignore_case = true, conflicts_with = "plain_http")]
    pub tls: Option<StoreTls>,
    /// The same as --tls optional, or with =false as --tls required
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", ignore_case = true)]
    pub plain_http: Option<bool>,
    /// Further names or addresses under which clients reach the servers, for their certificate
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    pub server_name: Option<Vec<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum StoreTls {
    /// Only with TLS
    #[value(alias = "server")]
    Required,
    /// Also without TLS
    #[value(alias = "none")]
    Optional,
}

#[derive(Args)]
pub struct ImportedKey {
    /// The AWS_ACCESS_KEY_ID that its clients have already (default: a new one)
    #[arg(long, requires = "secret_file")]
    pub id: Option<String>,
    /// A file with their AWS_SECRET_ACCESS_KEY, or - for the standard input
    #[arg(long, value_name = "FILE", requires = "id")]
    pub secret_file: Option<PathBuf>,
}

impl StoreConnections {
    pub fn plain() -> StoreConnections {
        StoreConnections { tls: Some(StoreTls::Optional), ..StoreConnections::default() }
    }

    /// `None`: as before.
    pub fn is_tls_optional(&self) -> Option<bool> {
        self.tls.map(|tls| tls == StoreTls::Optional).or(self.plain_http)
    }
}
