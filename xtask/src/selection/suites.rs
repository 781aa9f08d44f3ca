//! [`SUITES`]: all tests and checks that are too long to run for every change.

use Work::{
    Browser, ClientCrates, Demo, Documentation, EtcdClients, Features, Kernels, Lane, S3Clients, Simulator,
    TableClients, Tests,
};

/// Tests or checks that run, or wait for their turn, together.
#[derive(Debug, PartialEq, Eq)]
pub struct Suite {
    pub name: &'static str,
    pub work: Work,
    /// About how long it takes on two slow cores.
    pub seconds: u64,
    /// How much longer the first run on a host takes, which installs or compiles what it needs.
    pub setup_seconds: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Tests(TestGroup),
    /// With these arguments.
    Simulator(&'static [&'static str]),
    S3Clients,
    TableClients,
    EtcdClients,
    Browser,
    Features,
    ClientCrates,
    Documentation,
    Demo,
    Kernels,
    /// The lane on Kubernetes that has the name of the suite.
    Lane,
}

/// Each test of the workspace is in one of these groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TestGroup {
    /// What `./test` runs.
    Short,
    /// What released versions have stored still opens.
    ReleasedData,
    /// The long tests of the storage node.
    LongCores,
    /// The long tests of whole clusters.
    LongProcesses,
    LongOthers,
    /// The tier with this name, whose programs have to be compiled.
    Compiled(&'static str),
}

/// Of those that are equally due, the first is chosen first.
pub const SUITES: &[Suite] = &[
    suite("smoke", Lane, 90, 0),
    suite("simulator", Simulator(&["--seeds", "60"]), 120, 0),
    suite("apiserver", Tests(TestGroup::Compiled("needs_apiserver")), 240, 0),
    suite("long-cores", Tests(TestGroup::LongCores), 300, 0),
    suite("long-processes", Tests(TestGroup::LongProcesses), 480, 0),
    suite("long-others", Tests(TestGroup::LongOthers), 400, 0),
    suite("kills", Lane, 90, 0),
    suite("shares", Lane, 140, 0),
    suite("keyspaces", Lane, 80, 0),
    suite("buckets", Lane, 110, 0),
    suite("tables", Lane, 170, 0),
    suite("mirrors", Lane, 100, 0),
    suite("undo", Lane, 150, 0),
    suite("console", Lane, 120, 0),
    suite("s3-clients", S3Clients, 130, 30),
    suite("table-clients", TableClients, 40, 60),
    suite("etcd-clients", EtcdClients, 120, 0),
    suite("browser", Browser, 90, 0),
    suite("features", Features, 120, 0),
    suite("rustdoc", Documentation, 300, 0),
    suite("s3-server", Tests(TestGroup::Compiled("needs_s3")), 60, 180),
    suite("file-systems", Tests(TestGroup::Compiled("needs_suites")), 90, 120),
    suite("client-crates", ClientCrates, 60, 180),
    suite("sanity", Lane, 150, 0),
    suite("upgrade", Lane, 1500, 720),
    suite("failover", Lane, 1200, 0),
    suite("recovery", Lane, 300, 0),
    suite("snapshots", Lane, 600, 0),
    suite("monitoring", Lane, 180, 0),
    suite("strangers", Lane, 180, 0),
    suite("disks", Lane, 600, 0),
    suite("node", Lane, 360, 0),
    suite("startup", Lane, 300, 0),
    suite("churn", Lane, 360, 0),
    suite("postgres", Lane, 420, 60),
    suite("salvage", Lane, 360, 60),
    suite("migrate", Lane, 240, 120),
    suite("faults", Lane, 900, 0),
    suite("backup", Lane, 900, 240),
    suite("scale", Lane, 720, 0),
    suite("growth", Lane, 900, 60),
    suite("demo", Demo, 540, 300),
    suite("long-simulator", Simulator(&["--seeds", "300", "--complete"]), 450, 0),
    suite("kernels", Kernels, 1200, 120),
    suite("conformance", Lane, 1800, 600),
];

const fn suite(name: &'static str, work: Work, seconds: u64, setup_seconds: u64) -> Suite {
    Suite { name, work, seconds, setup_seconds }
}

/// Parses the name of a suite on the command line.
pub fn named(name: &str) -> Result<&'static Suite, String> {
    SUITES.iter().find(|suite| suite.name.eq_ignore_ascii_case(name.trim())).ok_or_else(|| {
        let names: Vec<&str> = SUITES.iter().map(|suite| suite.name).collect();
        format!("the suite must be one of {}", names.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_lane_is_a_suite() {
        let (_, rest) = include_str!("../../../e2e/src/arguments.rs").split_once("pub enum Lane {").unwrap();
        let (variants, _) = rest.split_once("\n}").unwrap();
        let variants = variants.lines().map(str::trim).filter(|line| !line.starts_with("//"));
        let lanes: BTreeSet<String> =
            variants.filter_map(|line| line.strip_suffix(',')).map(str::to_lowercase).collect();
        let suites = SUITES.iter().filter(|suite| suite.work == Lane);
        assert_eq!(lanes, suites.map(|suite| suite.name.to_owned()).collect());
    }
}
