//! A mirror of the keyspace, whose journal has points, a handover to another site, and one back.

use std::path::Path;

use anyhow::Result;
use holdfast_testkit_cluster::Cluster;
use serde_json::{Value, json};

use crate::FIRST;

/// The backup store with the journal, in the directory of the archived cluster.
pub const STORE: &str = "store";
pub const STORE_KEY: &str = "store.key";
const MIRROR: &str = "mirror";

/// Ends with `cluster` as the primary, in the third term.
pub fn fill(cluster: &Cluster, other_site: &Cluster) -> Result<()> {
    let home = cluster.dir();
    cluster.run(&["backup", "key", "new", "--output", &home.join(STORE_KEY).to_string_lossy()])?;
    with_store(cluster, home, &["backup", "store", "create"])?;
    run(cluster, home, &["create", FIRST])?;
    run(other_site, home, &["create", "--standby"])?;
    for (primary, standby) in [(cluster, other_site), (other_site, cluster)] {
        run(primary, home, &["demote"])?;
        run(standby, home, &["promote"])?;
    }
    Ok(())
}

/// The role of the cluster, and the last point of the journal.
pub fn read(cluster: &Cluster) -> Result<Value> {
    let status = run(cluster, cluster.dir(), &["status"])?;
    Ok(
        json!({ "role": status["role"], "term": status["term"], "primary": status["primary"], "point": status["point"] }),
    )
}

/// Runs a command on the mirror at a site. `home`: the directory of the archived cluster.
pub fn run(site: &Cluster, home: &Path, command: &[&str]) -> Result<Value> {
    with_store(site, home, &[&["mirror", command[0], MIRROR], &command[1..]].concat())
}

fn with_store(site: &Cluster, home: &Path, arguments: &[&str]) -> Result<Value> {
    let store = format!("--store={}", home.join(STORE).display());
    let key = format!("--key-file={}", home.join(STORE_KEY).display());
    site.json(&[arguments, &[&store, &key, "--json"]].concat())
}
