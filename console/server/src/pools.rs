//! [`POOLS`]: the page of each kind of service.

use holdfast_service_names::{KEYSPACE_POOL, Kind, S3_POOL, SHARE_POOL, TABLES_POOL};

pub struct Pool {
    /// Of its table.
    pub name: &'static str,
    pub pool: &'static str,
    pub address: &'static str,
    pub title: &'static str,
    /// How to get the first one, with Kubernetes and without it.
    pub first: [&'static str; 2],
}

pub static POOLS: [Pool; Kind::ALL.len()] = [
    Pool {
        name: "shares",
        pool: SHARE_POOL,
        address: "/shares",
        title: "Shares",
        first: ["A claim with the access mode ReadWriteMany gets one.", "Create one with: holdfast share create"],
    },
    Pool {
        name: "keyspaces",
        pool: KEYSPACE_POOL,
        address: "/keyspaces",
        title: "Keyspaces",
        first: ["An object of the kind Keyspace gets one.", "Create one with: holdfast keyspace create"],
    },
    Pool {
        name: "stores",
        pool: S3_POOL,
        address: "/buckets",
        title: "Buckets",
        first: ["An object of the kind BucketClaim gets one.", "Create one with: holdfast s3 bucket create"],
    },
    Pool {
        name: "table-stores",
        pool: TABLES_POOL,
        address: "/tables",
        title: "Tables",
        first: ["An object of the kind TableStore gets one.", "Create one with: holdfast tables create"],
    },
];
