//! Trust between clusters, and certificates that are replaced while all processes run.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::{Duration, SystemTime};

use holdfast_types::id::NodeId;
use holdfast_wire_transport::pki::{Authority, Validity};
use holdfast_wire_transport::{PeerIdentity, PeerRole};

use crate::harness::{Cluster, holdfast, signal, wait_for};
use crate::refusals::refused;

/// Creates a cluster directory with the addresses of `ours`, the certificates of `theirs`, and the authority of
/// `trusted`.
fn stranger(dir: &Path, ours: &Cluster, theirs: &Cluster, trusted: &Cluster) -> PathBuf {
    fs::create_dir_all(dir.join("pki")).expect("a directory");
    fs::copy(ours.dir().join("cluster.json"), dir.join("cluster.json")).expect("copied");
    for (file, from) in [("ca.pem", trusted), ("admin.pem", theirs), ("admin.key", theirs)] {
        fs::copy(from.dir().join("pki").join(file), dir.join("pki").join(file)).expect("copied");
    }
    dir.to_owned()
}

fn validity() -> Validity {
    let now = SystemTime::now();
    Validity { not_before: now - Duration::from_secs(60), not_after: now + Duration::from_secs(3600) }
}

fn run(dir: &Path, verb: &[&str]) -> Output {
    holdfast().arg("--cluster").arg(dir).args(verb).output().expect("holdfast runs")
}

#[test]
fn certificates_of_another_authority_are_rejected() {
    let (ours, theirs) = (Cluster::start(&[]), Cluster::start(&["--nodes", "1"]));
    let mixed = tempfile::tempdir().expect("a temporary directory");
    let directory = |name: &str, trusted: &Cluster| stranger(&mixed.path().join(name), &ours, &theirs, trusted);
    let create = ["volume", "create", "v", "--size", "64Mi"];
    // The first client does not trust our nodes. Our nodes do not trust the second one.
    let (distrusts, distrusted) = (directory("distrusts", &theirs), directory("distrusted", &ours));
    refused(&run(&distrusts, &create), "UnknownIssuer");
    refused(&run(&distrusted, &create), "does not accept the certificate");
    assert_eq!(ours.json(&["volume", "list", "--json"]).as_array().map(Vec::len), Some(0), "nothing was created");

    let status = |dir: &Path| run(dir, &["status"]);
    refused(&status(mixed.path()), "no development cluster here");
    let newer = ours.file().to_string().replace("\"version\":1", "\"version\":9");
    fs::write(distrusted.join("cluster.json"), newer).expect("written");
    refused(&status(&distrusted), "written by another release");
    fs::write(distrusted.join("cluster.json"), "{").expect("written");
    refused(&status(&distrusted), "invalid content in");
}

#[test]
fn a_certificate_that_is_not_valid_yet_is_used_once_it_is() {
    let cluster = Cluster::start(&["--nodes", "1"]);
    let pki = cluster.dir().join("pki");
    let authority = Authority::load(&pki.join("ca.pem"), &pki.join("ca.key")).expect("an authority");
    let file = cluster.file();
    let id: NodeId = file["nodes"][0]["id"].as_str().expect("an identifier").parse().expect("an identifier");
    let peer = PeerIdentity { role: PeerRole::Node, id: id.as_u128() };
    let validity = Validity { not_before: SystemTime::now() + Duration::from_secs(12), ..validity() };
    let issued = authority.issue(peer, validity).expect("a certificate");
    issued.save(&pki.join("node-0.pem"), &pki.join("node-0.key")).expect("saved");
    signal(cluster.pid("node-0"), libc::SIGHUP);
    wait_for("the node refuses it", || cluster.log("node-0").contains("cannot be used").then_some(()));
    wait_for("the node uses it", || cluster.log("node-0").contains("were replaced").then_some(()));
}

#[test]
fn replaced_certificates_are_used_without_a_restart() {
    let (ours, theirs) = (Cluster::start(&[]), Cluster::start(&["--nodes", "1"]));
    ours.must(&["volume", "create", "v", "--size", "64Mi"]);
    ours.attach("v", "local", &[]);
    // Inside the directory of our cluster, so that its agent ends with the cluster.
    let directory = stranger(&ours.dir().join("stranger"), &ours, &theirs, &ours);
    refused(&run(&directory, &["status"]), "does not accept the certificate");

    // Replace the authority as in practice: for a while, both are trusted.
    let pids: Vec<u32> = ours.nodes().iter().map(|node| ours.pid(node)).collect();
    let (pki, their_pki) = (ours.dir().join("pki"), theirs.dir().join("pki"));
    let authority = Authority::load(&their_pki.join("ca.pem"), &their_pki.join("ca.key")).expect("an authority");
    let bundle = [&pki, &their_pki].map(|pki| fs::read_to_string(pki.join("ca.pem")).expect("a certificate"));
    fs::write(pki.join("ca.pem"), "half a fi").expect("written");
    pids.iter().for_each(|pid| signal(*pid, libc::SIGHUP));
    wait_for("the nodes report the invalid file", || ours.log("node-0").contains("cannot be used").then_some(()));
    fs::write(pki.join("ca.pem"), bundle.concat()).expect("written");
    pids.iter().for_each(|pid| signal(*pid, libc::SIGHUP));
    wait_for("the nodes trust both", || run(&directory, &["status"]).status.success().then_some(()));

    // A node gets a certificate of the other authority. Nodes and agents that still run must accept it.
    let file = ours.file();
    let id: NodeId = file["nodes"][0]["id"].as_str().expect("an identifier").parse().expect("an identifier");
    let peer = PeerIdentity { role: PeerRole::Node, id: id.as_u128() };
    let issued = authority.issue(peer, validity()).expect("a certificate");
    issued.save(&pki.join("node-0.pem"), &pki.join("node-0.key")).expect("saved");
    signal(pids[0], libc::SIGHUP);
    wait_for("the agent trusts both", || ours.agent_log("local").contains("were replaced").then_some(()));
    signal(pids[0], libc::SIGKILL);
    ours.wait_restart("node-0", pids[0]);
    ours.wait_healthy("v", "node-0");
    wait_for("the agent connects to it", || {
        let nodes = ours.attachment("local")["nodes"].as_array()?.clone();
        nodes.iter().all(|node| node["connected"] == true).then_some(())
    });
    ours.must(&["detach", "v"]);

    // The same applies to the data port: an agent with a certificate of the other authority can attach a volume.
    let agent = authority.issue(PeerIdentity { role: PeerRole::Agent, id: 77 }, validity()).expect("a certificate");
    let files = ["pem", "key"].map(|suffix| directory.join("pki").join(format!("agent-local.{suffix}")));
    agent.save(&files[0], &files[1]).expect("saved");
    fs::write(directory.join("pki/ca.pem"), bundle.concat()).expect("written");
    let socket = directory.join("v.nbd");
    let output = run(&directory, &["attach", "v", "--nbd-socket", socket.to_str().expect("UTF-8")]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(run(&directory, &["detach", "v"]).status.success());
    assert_eq!([1, 2].map(|node| ours.pid(&format!("node-{node}"))), pids[1..], "no other node was restarted");
}
