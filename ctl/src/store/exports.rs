//! [`Exports`]: the variables of the environment with which a client of AWS uses a store.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use holdfast_service_names::Kind;
use holdfast_service_names::s3::REGION;
use holdfast_wire_transport::pki;

use crate::args::{Format, ImportedKey};
use crate::output::{print_json, print_text};
use crate::service;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
/// More than a store accepts, so a secret is never cut.
const SECRET_FILE_BYTES_MAX: u64 = 4096;

pub struct Exports(Vec<(&'static str, String)>);

#[derive(Default)]
pub struct Credentials {
    pub id: String,
    pub secret: String,
}

impl Exports {
    pub fn new(key_id: &str, secret: &str, endpoint_variable: &'static str, urls: &[String]) -> Exports {
        Exports(vec![
            (KEY_ID, key_id.into()),
            (SECRET, secret.into()),
            (endpoint_variable, urls.first().cloned().unwrap_or_default()),
            ("AWS_REGION", REGION.into()),
            ("AWS_DEFAULT_REGION", REGION.into()),
        ])
    }

    /// Writes the certificate to the file, if one is given.
    pub fn with_authority(mut self, certificate: &str, ca_file: Option<&Path>) -> Result<Exports> {
        if let Some(path) = ca_file {
            pki::write(path, certificate, 0o644)?;
            let path = path.canonicalize()?;
            self.0.push(("AWS_CA_BUNDLE", path.to_str().context("--ca-file: its path is not UTF-8")?.into()));
        }
        Ok(self)
    }

    pub fn print(&self, format: Format) -> Result<()> {
        if format.json {
            return print_json(&self.0.iter().map(|(variable, value)| (*variable, value.as_str())).collect());
        }
        print_text(format_args!("{}", self.for_shell()));
        Ok(())
    }

    pub fn write(&self, path: &Path) -> Result<()> {
        Ok(pki::write(path, &self.for_shell(), 0o600)?)
    }

    fn for_shell(&self) -> String {
        self.0.iter().map(|(variable, value)| service::export(variable, value)).collect()
    }
}

impl Credentials {
    /// `None`: the store has to make new ones.
    pub fn read(options: &ImportedKey) -> Result<Option<Credentials>> {
        let ImportedKey { id: Some(id), secret_file: Some(path) } = options else { return Ok(None) };
        Ok(Some(Credentials { id: id.trim().to_owned(), secret: read_secret(path)? }))
    }

    /// Those that `dev up` has exported for a first store. All first stores get the same, since an application has one key.
    pub fn of_first_store(dir: &Path, kind: Kind) -> Option<Credentials> {
        let text = fs::read_to_string(first_exports_path(dir, kind)).ok()?;
        let value = |variable: &str| {
            let prefix = format!("export {variable}='");
            text.lines().find_map(|line| Some(line.strip_circumfix(&prefix, '\'')?.to_owned()))
        };
        Some(Credentials { id: value(KEY_ID)?, secret: value(SECRET)? })
    }
}

pub fn first_exports_path(dir: &Path, kind: Kind) -> PathBuf {
    dir.join(format!("{}.env", kind.server_command()))
}

fn read_secret(path: &Path) -> Result<String> {
    let text = if path == "-" {
        io::read_to_string(io::stdin().take(SECRET_FILE_BYTES_MAX))
    } else {
        File::open(path).and_then(|file| io::read_to_string(file.take(SECRET_FILE_BYTES_MAX)))
    };
    let text = text.with_context(|| format!("--secret-file: cannot read {} as UTF-8", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}
