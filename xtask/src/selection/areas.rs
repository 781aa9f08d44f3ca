//! [`AREAS`]: which suites, and which tests of whole clusters, a changed path concerns. The dependencies between crates
//! cannot say that, because the program `holdfast` depends on nearly all of them.

/// A part of the source tree. All lists are separated by spaces.
struct Area {
    /// A path belongs to the first area that has a beginning of it.
    paths: &'static str,
    /// Words in the names of tests in `ctl/tests`.
    cluster_tests: &'static str,
    suites: &'static str,
}

/// Stands for all tests or suites.
pub const ALL: &str = "*";
/// What a path concerns that is in no area.
const UNKNOWN: Area = area("", ALL, ALL);

#[rustfmt::skip]
const AREAS: &[Area] = &[
    area("docs/ LICENSE .github/", "guides rights", ""),
    area("services/s3/ ctl/src/s3 operator/src/s3 e2e/s3/", "buckets s3_store", "long-others s3-clients buckets"),
    area("services/keyspace/ ctl/src/keyspace operator/src/keyspace e2e/etcd/", "keyspace", "long-others etcd-clients keyspaces"),
    area("services/table/ ctl/src/tables operator/src/tables e2e/tables/", "table", "long-others table-clients tables"),
    area("e2e/aws-clients.sh e2e/installing.sh", "", "s3-clients table-clients"),
    area("services/share/ attach/share/ base/share-protocol/", "shares", "long-others file-systems shares"),
    area("services/", "buckets keyspace shares table", "long-others s3-clients table-clients etcd-clients shares keyspaces buckets tables"),
    area("backup/mirror/ backup/site/ ctl/src/mirror operator/src/mirror", "mirror guides", "long-others mirrors"),
    area("backup/ ctl/src/backup", "backups mirror guides", "long-others s3-server mirrors backup"),
    area("operator/src/backup operator/src/schedule", "", "long-others apiserver backup"),
    area("ctl/src/salvage ctl/src/recover.rs", "salvage recover", "long-processes salvage"),
    area("console/views/", ALL, "browser console"),
    area("console/ e2e/console/", "", "browser console"),
    area("storage-node/", ALL, "simulator long-cores long-processes smoke kills upgrade disks scale growth long-simulator"),
    area("attach/", ALL, "simulator long-processes long-others file-systems client-crates smoke kills upgrade kernels"),
    area("csi-driver/", "", "long-others apiserver smoke kills sanity shares snapshots conformance"),
    area("crds/", "", "long-others apiserver client-crates smoke upgrade"),
    area("operator/", "", "long-others apiserver smoke kills undo upgrade failover recovery salvage faults scale growth"),
    area("plugin/", "", "long-others migrate"),
    area("charts/ Dockerfile", "", "apiserver smoke console upgrade monitoring"),
    area("ctl/", ALL, "long-processes s3-server file-systems browser smoke demo"),
    area("base/api/ base/reasons/ base/service-names/", ALL, "apiserver long-others client-crates smoke upgrade"),
    area("e2e/bench/ e2e/soak/ xtask/src/checks/ xtask/testdata/", "", ""),
    area("e2e/testkit/released/ e2e/testkit/stored/", "released_json", ""),
    area("e2e/src/ e2e/offline/ xtask/", "", ALL),
];

const fn area(paths: &'static str, cluster_tests: &'static str, suites: &'static str) -> Area {
    Area { paths, cluster_tests, suites }
}

fn area_of(path: &str) -> &'static Area {
    let path = if path.ends_with(".md") { "docs/" } else { path };
    let has_path = |area: &&Area| area.paths.split(' ').any(|beginning| path.starts_with(beginning));
    AREAS.iter().find(has_path).unwrap_or(&UNKNOWN)
}

/// Whether a change of this file calls for the suite.
pub fn concerns(path: &str, suite: &str) -> bool {
    match suite {
        "rustdoc" => path.ends_with(".rs"),
        "features" => path.ends_with("Cargo.toml") || path == "Cargo.lock",
        _ => area_of(path).suites.split(' ').any(|name| name == ALL || name == suite),
    }
}

/// Words in the names of the tests in `ctl/tests` that a change of this path calls for, or [`ALL`].
pub fn cluster_tests(path: &str) -> impl Iterator<Item = &'static str> {
    area_of(path).cluster_tests.split_whitespace()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::selection::suites::{self, SUITES};

    fn suites_of(path: &str) -> Vec<&'static str> {
        SUITES.iter().map(|suite| suite.name).filter(|suite| concerns(path, suite)).collect()
    }

    #[test]
    fn a_service_concerns_its_own_suites_a_page_none_and_an_unknown_path_all() {
        assert_eq!(suites_of("services/s3/data/src/lib.rs"), ["long-others", "buckets", "s3-clients", "rustdoc"]);
        assert_eq!(suites_of("services/table/parts/src/lib.rs"), ["long-others", "tables", "table-clients", "rustdoc"]);
        assert_eq!(suites_of("e2e/etcd/cluster.py"), ["long-others", "keyspaces", "etcd-clients"]);
        assert_eq!(suites_of("e2e/s3/README.md"), [""; 0]);
        let left_out = SUITES.iter().filter(|suite| !concerns("new/src/lib.rs", suite.name));
        assert_eq!(left_out.map(|suite| suite.name).collect::<Vec<_>>(), ["features"]);
    }

    #[test]
    fn the_table_names_only_paths_and_suites_that_exist_and_no_row_hides_another() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for area in AREAS {
            for path in area.paths.split(' ') {
                assert!(root.join(path).exists(), "{path}");
                assert_eq!(area_of(path).paths, area.paths);
            }
            for name in area.suites.split_whitespace() {
                assert!(name == ALL || suites::named(name).is_ok(), "{name}");
            }
        }
    }
}
