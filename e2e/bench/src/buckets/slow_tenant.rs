//! [`SlowTenant`]: a bucket with two keys, whose 1,000 clients each send or read 16 KiB in a second.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::channel::oneshot;
use holdfast_testkit_cluster::Cluster;
use holdfast_testkit_random::Prng;
use holdfast_testkit_s3::Client;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

const CLIENTS: u32 = 1000;
const BYTES_PER_SECOND: usize = 16 << 10;
const OBJECT_BYTES: usize = 32 << 20;
/// The clients begin one after the other within this time. The measurement waits twice as long.
const ALL_BEGUN_AFTER: Duration = Duration::from_secs(8);
const KEYS: [&str; 2] = ["web", "app"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Upload,
    Download,
}

pub struct SlowTenant {
    /// For each key, by the direction.
    urls: Vec<[String; 2]>,
}

impl SlowTenant {
    pub fn create(cluster: &Cluster, store: &str, runtime: &Runtime) -> Result<SlowTenant> {
        let (endpoints, _) = cluster.s3_store(store)?;
        let mut urls = Vec::new();
        cluster.run(&["s3", "bucket", "create", store, "films"])?;
        for key in KEYS {
            cluster.run(&["s3", "key", "create", store, key])?;
            cluster.run(&["s3", "key", "allow", store, key, "films", "write"])?;
            let presign = ["s3", "presign", store, "films/long", "--key", key, "--endpoint", &endpoints[0]];
            urls.push([cluster.run(&[&presign[..], &["--put"]].concat())?, cluster.run(&presign)?]);
        }
        let [id, secret, _] = cluster.s3_key(store, KEYS[0])?;
        runtime
            .block_on(Client::new(endpoints, &id, &secret, "")?.put("films/long", Prng::new(5).bytes(OBJECT_BYTES)))?;
        Ok(SlowTenant { urls })
    }

    /// It fails if the server refuses one of the slow clients.
    pub fn run_beside<T>(&self, direction: Option<Direction>, measure: impl FnOnce() -> Result<T>) -> Result<T> {
        let Some(direction) = direction else { return measure() };
        let (stop, stopped) = oneshot::channel::<()>();
        let load = async {
            let mut clients = JoinSet::new();
            for (number, urls) in (0..CLIENTS).zip(self.urls.iter().cycle()) {
                clients.spawn(transfer(
                    urls[direction as usize].clone(),
                    direction,
                    ALL_BEGUN_AFTER * number / CLIENTS,
                ));
            }
            tokio::select! {
                _ = stopped => Ok(()),
                Some(ended) = clients.join_next() => ended?,
            }
        };
        std::thread::scope(|scope| {
            let loader = scope.spawn(|| Builder::new_current_thread().enable_all().build()?.block_on(load));
            std::thread::sleep(2 * ALL_BEGUN_AFTER);
            let measurement = measure();
            drop(stop);
            loader.join().expect("the clients do not panic").and(measurement)
        })
    }
}

/// It returns only with an error.
async fn transfer(url: String, direction: Direction, delay: Duration) -> Result<()> {
    sleep(delay).await;
    let (host, target) = url.trim().trim_start_matches("http://").split_once('/').context("the URL has no path")?;
    let socket = TcpSocket::new_v4()?;
    // As on a slow link, little is under way.
    socket.set_recv_buffer_size(2 * BYTES_PER_SECOND as u32)?;
    let mut stream = socket.connect(host.parse()?).await?;
    let (method, length) = if direction == Direction::Upload { ("PUT", OBJECT_BYTES) } else { ("GET", 0) };
    stream
        .write_all(
            format!("{method} /{target} HTTP/1.1\r\nhost: {host}\r\ncontent-length: {length}\r\n\r\n").as_bytes(),
        )
        .await?;
    let mut data = vec![7; BYTES_PER_SECOND];
    if direction == Direction::Download {
        let length = stream.read(&mut data).await?;
        ensure!(
            data.starts_with(b"HTTP/1.1 200"),
            "a slow download was refused: {}",
            String::from_utf8_lossy(&data[..length])
        );
    }
    let mut seconds = interval(Duration::from_secs(1));
    loop {
        seconds.tick().await;
        match direction {
            Direction::Upload => stream.write_all(&data).await.context("a slow upload was refused")?,
            Direction::Download => _ = stream.read_exact(&mut data).await.context("a slow download was cut off")?,
        }
    }
}
