//! Calls every method of the control API in every role, and compares the result with `docs/reference/roles.md`.

use std::fmt::Write as _;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use holdfast_reasons::Reason;
use holdfast_testkit_cluster::WAIT_TIMEOUT;
use holdfast_wire_api::channel;
use holdfast_wire_api::cluster_client::tls_from_files;
use holdfast_wire_api::refusal::reason;
use holdfast_wire_api::v1::StandByRequest;
use holdfast_wire_transport::pki::{Authority, Validity};
use holdfast_wire_transport::{PeerIdentity, PeerRole};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use crate::harness::Cluster;

const PROTOS: [(&str, &str); 4] = [
    ("Cluster", include_str!("../../../base/api/proto/holdfast/v1/cluster.proto")),
    ("Balancer", include_str!("../../../base/api/proto/holdfast/v1/balancer.proto")),
    ("Node", include_str!("../../../base/api/proto/holdfast/v1/node.proto")),
    ("Pools", include_str!("../../../base/api/proto/holdfast/v1/pool.proto")),
];
/// Number of idle connections: more than the server accepts for the TLS handshake at a time.
const SILENT: usize = 200;

/// Creates a certificate with this role in the cluster's directory of certificates. Returns its path without extension.
fn issue(pki: &Path, role: PeerRole) -> PathBuf {
    let authority = Authority::load(&pki.join("ca.pem"), &pki.join("ca.key")).expect("an authority");
    let now = SystemTime::now();
    let validity = Validity { not_before: now - Duration::from_secs(60), not_after: now + Duration::from_secs(3600) };
    let issued = match role {
        PeerRole::NodeAgent => authority.issue_node_agent(77, "host-1", validity),
        PeerRole::Service => authority.issue_service(77, "shares", validity),
        _ => authority.issue(PeerIdentity { role, id: 77 }, validity),
    };
    let path = pki.join(format!("as-{role}"));
    issued.expect("a certificate").save(&path.with_extension("pem"), &path.with_extension("key")).expect("saved");
    path
}

/// Returns whether the caller is permitted to call the method, by a request that has no effect on volumes.
async fn may(channel: &Channel, path: &str) -> bool {
    let mut client = Grpc::new(channel.clone());
    client.ready().await.expect("the node serves");
    // A heartbeat is allowed only if it names a server of the caller's pool. Without a holder, the message is empty.
    let holder = if path.ends_with("/StandBy") { "shares/127.0.0.1:1/0" } else { "" };
    let request = tonic::Request::new(StandByRequest { holder: holder.into(), ..StandByRequest::default() });
    let path: PathAndQuery = path.parse().expect("a path");
    // A refusal is in the headers of the answer. This waits only for those, because some streams never end.
    let answer = client.server_streaming(request, path, ProstCodec::<_, ()>::default()).await;
    answer.err().and_then(|status| reason(&status)) != Some(Reason::NotAllowed.into())
}

#[tokio::test]
async fn the_reference_lists_the_permissions_of_every_role() {
    let cluster = Cluster::start(&["--nodes", "1"]);
    let address = cluster.file()["nodes"][0]["api"].as_str().expect("an address").to_owned();
    let pki = cluster.dir().join("pki");
    // Idle connections must not affect other clients.
    let silent: Vec<TcpStream> = (0..SILENT).map(|_| TcpStream::connect(&address).expect("it listens")).collect();
    cluster.must(&["node", "list"]);
    let mut roles = Vec::new();
    for role in
        [PeerRole::Admin, PeerRole::Node, PeerRole::Mover, PeerRole::Service, PeerRole::NodeAgent, PeerRole::Agent]
    {
        let files = issue(&pki, role);
        let tls = tls_from_files(&files.with_extension("pem"), &files.with_extension("key"), &pki.join("ca.pem"));
        // Connections of agents are rejected before they can call a method.
        let connected = channel::connect(&address, &tls.expect("credentials"), WAIT_TIMEOUT).await;
        assert_eq!(connected.is_ok(), !matches!(role, PeerRole::NodeAgent | PeerRole::Agent), "{role}");
        roles.push((role, connected.ok()));
    }
    let mut table = String::from(
        "| Method | admin | node | mover | service | node-agent | agent |\n|---|---|---|---|---|---|---|\n",
    );
    for (service, text) in PROTOS {
        // Servers have that service, not storage nodes.
        let text = text.split("service Shares").next().expect("there is a first part");
        for method in text.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next()) {
            write!(table, "| `{service}.{method}` |").expect("writing to a string cannot fail");
            for (_, channel) in &roles {
                let may = match channel {
                    Some(channel) => may(channel, &format!("/holdfast.v1.{service}/{method}")).await,
                    None => false,
                };
                table.push_str(if may { " yes |" } else { " |" });
            }
            table.push('\n');
        }
    }
    drop(silent);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/roles.md");
    let page = fs::read_to_string(&path).expect("roles.md exists");
    let start = page.find("| Method |").expect("the page has the table");
    let end = page[start..].find("\n\n").map_or(page.len(), |end| start + end + 1);
    if std::env::var_os("REWRITE").is_some() {
        fs::write(&path, format!("{}{table}{}", &page[..start], &page[end..])).expect("written");
        return;
    }
    assert!(
        page[start..end] == table,
        "the table in roles.md is out of date: update it with REWRITE=1. Expected:\n{table}"
    );
}
