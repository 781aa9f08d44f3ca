//! What clients other than that of the tests do on the wire.

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::WAIT_TIMEOUT;
use holdfast_testkit_etcd::{Client, Method, Target, pb};
use prost::Message;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{start_with, value};

/// Types of frames and a flag, of RFC 9113.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_HEADERS: u8 = 4;
const LEASE: pb::LeaseRequest = pb::LeaseRequest { id: 1 };

/// HTTP/2 with a frame for each request, and with a list of endpoints as its authority.
struct Connection(BufReader<TcpStream>);

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn bursts_of_renewals_and_watchers_in_json_are_served_beside_a_client_that_does_not_read() -> Result<()> {
    check_beside_unread_events(0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_client_that_does_not_read_blocks_no_other_on_the_link_to_the_holder() -> Result<()> {
    check_beside_unread_events(1).await
}

/// The first server is the holder.
async fn check_beside_unread_events(server: usize) -> Result<()> {
    let cluster = start_with(&[("HOLDFAST_KEYSPACE_MEMORY", "256Mi")]);
    cluster.must(&["keyspace", "create", "open", "--size", "8Mi", "--tls", "none"]);
    let (urls, _) = cluster.keyspace("open");
    let address = urls[server].trim_start_matches("http://").to_owned();
    let client = Target::without_tls(urls).client(server)?;
    assert_eq!(value(&client, "key").await?, None);
    client.call::<pb::LeaseResponse>(Method::LeaseGrant, pb::LeaseGrantRequest { ttl: 3600, id: LEASE.id }).await?;
    let checks = async {
        let _hung = leave_events_unread(&address, &client).await?;
        renew_in_a_burst(&address).await?;
        watch_in_json(&address, &client).await?;
        assert_eq!(client.get("large").await?.1.map(|key| key.value.len()), Some(1_400_000));
        anyhow::Ok(())
    };
    timeout(WAIT_TIMEOUT, checks).await.context("a call hangs")??;
    for pid in cluster.servers() {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let peak_kib: u64 =
            status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).context("VmHWM")?.parse()?;
        assert!(peak_kib < 256 << 10, "a server has taken {peak_kib} KiB");
    }
    Ok(())
}

/// Its events have 1.1 GB.
async fn leave_events_unread(address: &str, client: &Client) -> Result<Connection> {
    const STREAMS: u32 = 800;
    let mut connection = Connection::open(address).await?;
    let creation = pb::WatchCreateRequest { key: "large".into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(creation)) };
    for number in 0..STREAMS {
        connection.call(2 * number + 1, Method::Watch, &request, 1).await?;
    }
    for _ in 0..STREAMS {
        connection.next_data().await?;
    }
    client.put("large", vec![0; 1_400_000]).await?;
    Ok(connection)
}

async fn renew_in_a_burst(address: &str) -> Result<()> {
    const RENEWALS: usize = 9000;
    let mut connection = Connection::open(address).await?;
    connection.call(1, Method::LeaseKeepAlive, &LEASE, RENEWALS).await?;
    let mut responses = connection.next_data().await?;
    let length = 5 + usize::from(responses[4]);
    assert_eq!(pb::LeaseResponse::decode(&responses[5..length])?.ttl, 3600);
    while responses.len() < RENEWALS * length {
        responses.extend(connection.next_data().await?);
    }
    Ok(())
}

/// The creation and the event are ready together, and each has to get a chunk.
async fn watch_in_json(address: &str, client: &Client) -> Result<()> {
    let revision = client.put("key", "value").await?;
    let body = format!(r#"{{"create_request": {{"key": "a2V5", "start_revision": {revision}}}}}"#);
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(
            format!("POST /v3/watch HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes(),
        )
        .await?;
    let mut lines = BufReader::new(stream).lines();
    let mut former = String::new();
    loop {
        let line = lines.next_line().await?.context("the response has ended")?;
        if line.contains("events") {
            assert_eq!(usize::from_str_radix(&former, 16), Ok(line.len() + 1));
            return Ok(());
        }
        former = line;
    }
}

impl Connection {
    /// It lets the server send 1 MiB in all.
    async fn open(address: &str) -> Result<Connection> {
        let window = (1_u32 << 20).to_be_bytes();
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
        stream.write_all(&frame(SETTINGS, 0, 0, &[&[0, 4], &window[..]].concat())).await?;
        stream.write_all(&frame(WINDOW_UPDATE, 0, 0, &window)).await?;
        Ok(Connection(BufReader::new(stream)))
    }

    async fn call(&mut self, stream: u32, method: Method, request: &impl Message, count: usize) -> Result<()> {
        let headers = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", method.grpc_path()),
            (":authority", "127.0.0.1:1%2C127.0.0.2:1"),
            ("content-type", "application/grpc"),
        ];
        let literals = headers.map(|(name, text)| {
            [&[0, name.len() as u8], name.as_bytes(), &[text.len() as u8], text.as_bytes()].concat()
        });
        let message = [&[0; 4], &request.encode_length_delimited_to_vec()[..]].concat();
        self.0.write_all(&frame(HEADERS, END_HEADERS, stream, &literals.concat())).await?;
        Ok(self.0.write_all(&frame(DATA, 0, stream, &message).repeat(count)).await?)
    }

    async fn next_data(&mut self) -> Result<Vec<u8>> {
        loop {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).await?;
            let mut content = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.0.read_exact(&mut content).await?;
            ensure!(![RST_STREAM, GOAWAY].contains(&head[3]), "the server has refused: {}", content.escape_ascii());
            if head[3] == DATA {
                return Ok(content);
            }
        }
    }
}

fn frame(kind: u8, flags: u8, stream: u32, content: &[u8]) -> Vec<u8> {
    [&(content.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), content].concat()
}
