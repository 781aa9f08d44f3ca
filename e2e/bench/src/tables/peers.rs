//! The peers of a table store. Each is one process on loopback, with one copy of its data.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use holdfast_testkit_cluster::wait_for;
use holdfast_testkit_tables::Client;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::sync::Mutex;

use super::table::Table;
use super::{CLIENTS, Items, VALUE_BYTES, new_text};
use crate::processes::Server;

const HOST: &str = "127.0.0.1";

/// DynamoDB's API on LevelDB. It does not flush, and does not verify signatures.
pub struct Dynalite {
    pub table: Table,
    _process: Peer,
}

/// The protocol of Redis on RocksDB, which here flushes each write. Its client costs far less than that of the tables.
pub struct Kvrocks {
    /// One for each client.
    connections: Vec<Mutex<BufReader<TcpStream>>>,
    _process: Peer,
}

struct Peer {
    address: String,
    _server: Server,
    _data: TempDir,
}

impl Dynalite {
    pub fn start(dir: &Path, runtime: &Runtime) -> Result<Dynalite> {
        let process = Peer::start(dir, "dynalite", &["--host", HOST, "--createTableMs", "0", "--path"])
            .context("start dynalite, from the package of that name in npm")?;
        let client = Client::new(vec![format!("http://{}", process.address)], "unused", "unused", "")?;
        let table = wait_for("dynalite creates a table", || runtime.block_on(Table::create(&client)))?;
        wait_for("dynalite takes an item", || runtime.block_on(table.put(0, 0)))?;
        Ok(Dynalite { table, _process: process })
    }
}

impl Kvrocks {
    pub fn start(dir: &Path, runtime: &Runtime) -> Result<Kvrocks> {
        let process = Peer::start(dir, "kvrocks", &["--bind", HOST, "--rocksdb.write_options.sync", "yes", "--dir"])
            .context("start kvrocks, from the package of that name in conda-forge")?;
        let connect = async |_| anyhow::Ok(Mutex::new(BufReader::new(TcpStream::connect(&process.address).await?)));
        let connections = wait_for("Kvrocks listens", || runtime.block_on(try_join_all((0..CLIENTS).map(connect))))?;
        Ok(Kvrocks { connections, _process: process })
    }

    /// The answer must have this first line, and so many bytes after it.
    async fn call(&self, client: usize, words: &[&str], first_line: &str, further_bytes: usize) -> Result<()> {
        let arguments: Vec<_> = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        let mut connection = self.connections[client].lock().await;
        connection.write_all(format!("*{}\r\n{}", words.len(), arguments.concat()).as_bytes()).await?;
        let mut line = String::new();
        connection.read_line(&mut line).await?;
        ensure!(line.trim_end() == first_line, "Kvrocks has answered {line:?}");
        connection.read_exact(&mut vec![0; further_bytes]).await?;
        Ok(())
    }
}

impl Items for Kvrocks {
    async fn put(&self, client: usize, item: usize) -> Result<()> {
        self.call(client, &["SET", &item.to_string(), &new_text(VALUE_BYTES)], "+OK", 0).await
    }

    async fn get(&self, client: usize, item: usize) -> Result<()> {
        self.call(client, &["GET", &item.to_string()], &format!("${VALUE_BYTES}"), VALUE_BYTES + "\r\n".len()).await
    }
}

impl Peer {
    /// The last of `options` takes the directory for its data.
    fn start(dir: &Path, program: &str, options: &[&str]) -> Result<Peer> {
        let data = tempfile::tempdir_in(dir)?;
        let port = TcpListener::bind((HOST, 0))?.local_addr()?.port().to_string();
        let mut command = Command::new(program);
        command.args(options).arg(data.path()).args(["--port", &port]).stdout(Stdio::null());
        Ok(Peer { address: format!("{HOST}:{port}"), _server: Server(command.spawn()?), _data: data })
    }
}
