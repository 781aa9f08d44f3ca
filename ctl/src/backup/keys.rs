//! `holdfast backup key …`.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context, Result};
use holdfast_backup_mover::BackupStore;
use holdfast_encryption_cipher::UserKey;
use holdfast_encryption_keyring::Keys;
use serde_json::json;

use crate::args::Format;
use crate::output::print_line;
use crate::output::print_result;

pub fn new(output: Option<&Path>) -> Result<()> {
    let key = UserKey::generate();
    match output {
        None => print_line!("{}", key.reveal()),
        Some(path) => {
            let file = File::options().write(true).create_new(true).mode(0o600).open(path);
            file.and_then(|mut file| writeln!(file, "{}", key.reveal()).and_then(|()| file.sync_all()))
                .with_context(|| format!("cannot create the key file {}", path.display()))?;
        }
    }
    eprintln!(
        "Keep a copy of the key {} outside the cluster. Without it, nobody can read the backups or volumes that it protects.",
        key.name()
    );
    Ok(())
}

pub async fn add(store: &BackupStore, file: &Path, format: Format) -> Result<()> {
    let key = Keys::read(file)?;
    store.add_key(&key).await?;
    print_result(format, &format!("the key {} opens the store", key.name()), &json!({ "added": key.name() }))
}

pub async fn list(store: &BackupStore, format: Format) -> Result<()> {
    let keys = store.keys().await?;
    let shown: Vec<String> = keys.iter().map(|name| name.escape_default().to_string()).collect();
    print_result(format, &shown.join("\n"), &json!(keys))
}
