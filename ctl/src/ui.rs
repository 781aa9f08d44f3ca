//! `holdfast ui`: the console without Kubernetes, on loopback.

mod backups;
mod commands;
mod mirrors;
mod platform;

use std::fs;
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use holdfast_console_server::PORT;
use holdfast_daemon_process::signals;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;

use self::platform::Standalone;
use crate::args::{ClusterOptions, Ui};
use crate::client::{self, block_on};
use crate::output::print_line;

/// In the directory of a cluster of `dev up`, so that an open page goes on after a restart of the console.
const SECRET_FILE: &str = "console.secret";
const SECRET_BYTES: usize = 24;

pub fn run(cluster: ClusterOptions, options: Ui) -> Result<()> {
    client::open(cluster.clone())?;
    if options.backups.store.is_some() {
        options.backups.access()?;
    }
    let secret = match &cluster.dir {
        Some(dir) => stored_secret(dir)?,
        None => new_secret(),
    };
    block_on(async {
        let (listener, termination) = (listen(options.port).await?, signals::termination()?);
        let address = format!("http://{}/?secret={secret}", listener.local_addr()?);
        print_line!("{address}");
        eprintln!(
            "holdfast: the console runs until you press Ctrl-C; everybody who has its address can change the cluster"
        );
        let _page = if options.no_open { None } else { open_browser(&address) };
        let platform = Arc::new(Standalone::new(cluster, options.backups, secret));
        tokio::select! {
            never = holdfast_console_server::serve(listener, platform) => never,
            () = termination => Ok(()),
        }
    })
}

async fn listen(port: Option<u16>) -> Result<TcpListener> {
    let bound = match TcpListener::bind((Ipv4Addr::LOCALHOST, port.unwrap_or(PORT))).await {
        Err(_) if port.is_none() => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
        bound => bound,
    };
    bound.with_context(|| format!("cannot listen on the port {}; choose another with --port", port.unwrap_or(PORT)))
}

fn new_secret() -> String {
    hex::encode(holdfast_encryption_cipher::seal::random::<SECRET_BYTES>())
}

fn stored_secret(dir: &Path) -> Result<String> {
    let path = dir.join(SECRET_FILE);
    let context = || format!("cannot use {}", path.display());
    if !path.exists() {
        // Only its owner can read such a file.
        let mut file = NamedTempFile::new_in(dir).with_context(context)?;
        writeln!(file, "{}", new_secret()).and_then(|()| file.as_file().sync_all()).with_context(context)?;
        match file.persist_noclobber(&path) {
            Err(failure) if failure.error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(failure).with_context(context);
            }
            _ => {}
        }
    }
    let secret = fs::read_to_string(&path).with_context(context)?.trim().to_owned();
    let is_valid = hex::decode(&secret).is_ok_and(|bytes| bytes.len() == SECRET_BYTES);
    ensure!(is_valid, "{} contains no secret of the console; delete it to get a new one", path.display());
    Ok(secret)
}

/// Every user of the host can read the arguments of a process, so the browser gets a private file that leads to the address.
fn open_browser(address: &str) -> Option<NamedTempFile> {
    let open = || -> io::Result<NamedTempFile> {
        let mut page = tempfile::Builder::new().prefix("holdfast-").suffix(".html").tempfile()?;
        writeln!(page, "<!DOCTYPE html><meta http-equiv=\"refresh\" content=\"0; url={address}\">")?;
        let mut command = tokio::process::Command::new("xdg-open");
        command
            .arg(page.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        Ok(page)
    };
    open()
        .inspect_err(|error| eprintln!("holdfast: open that address in a browser, because xdg-open cannot: {error}"))
        .ok()
}
