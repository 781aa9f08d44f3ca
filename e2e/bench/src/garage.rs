//! Three nodes of Garage on loopback, with three copies and no compression.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use holdfast_testkit_cluster::wait_for;
use holdfast_testkit_s3::Client;
use tempfile::TempDir;

use crate::processes::{Server, output};

const NODES: usize = 3;

pub struct Garage {
    pub client: Client,
    _nodes: Vec<Server>,
    _files: TempDir,
}

impl Garage {
    /// Without flushes it is only for reads, and is filled many times faster.
    pub fn start(dir: &Path, has_flushes: bool) -> Result<Garage> {
        let files = tempfile::tempdir_in(dir)?;
        let dir = files.path();
        let sockets = (0..2 * NODES).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        let addresses = sockets.into_iter().map(|socket| socket.local_addr()).collect::<Result<Vec<_>, _>>()?;
        let command = |node: usize, words: &str| {
            let mut command = Command::new("garage");
            command
                .env("RUST_LOG", "warn")
                .arg("--config")
                .arg(dir.join(format!("garage-{node}.toml")))
                .args(words.split(' '));
            command
        };
        let (mut nodes, mut urls, secret) = (Vec::new(), Vec::new(), "7".repeat(64));
        for (node, [rpc, api]) in addresses.as_chunks().0.iter().enumerate() {
            let home = dir.join(format!("garage-{node}"));
            let settings = format!(
                "metadata_dir = {:?}\ndata_dir = {:?}\nreplication_factor = {NODES}\nmetadata_fsync = {has_flushes}\n\
                 data_fsync = {has_flushes}\ncompression_level = 'none'\nrpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{secret}'\n\
                 [s3_api]\napi_bind_addr = '{api}'\ns3_region = 'holdfast'\n",
                home.join("metadata"),
                home.join("data"),
            );
            fs::write(home.with_extension("toml"), settings)?;
            nodes.push(Server(
                command(node, "server")
                    .stderr(File::create(home.with_extension("log"))?)
                    .spawn()
                    .context("start garage")?,
            ));
            urls.push(format!("http://{api}"));
        }
        let run = |node, words: &str| wait_for(&format!("garage {words}"), || output(&mut command(node, words)));
        for node in 0..NODES {
            let name = run(node, "node id --quiet")?;
            run(0, &format!("node connect {}", name.trim()))?;
            run(0, &format!("layout assign --zone {node} --capacity 100G {name:.16}"))?;
        }
        let id = format!("GK{secret:.24}");
        for words in [
            "layout apply --version 1",
            &format!("key import --yes {id} {secret}"),
            &format!("key allow --create-bucket {id}"),
        ] {
            run(0, words)?;
        }
        Ok(Garage { client: Client::new(urls, &id, &secret, "")?, _nodes: nodes, _files: files })
    }
}
