//! End-to-end tests on a real Kubernetes cluster, grouped into lanes, and the program that writes and verifies data in
//! their pods.
//!
//! `cargo xtask e2e` starts `holdfast-e2e run`, after it has loaded the images and put `kubectl`, `helm` and `docker`
//! in PATH. Pods run `holdfast-e2e write`; see [`writer`]. Some subcommands need no Kubernetes; see [`released`] and
//! [`dashboard`].
//!
//! Invariants: a lane leaves the cluster as it was before. Every wait has a time limit, and its error contains the last
//! state. Measured times are printed, but never asserted, so that no test fails on a slow host.

#![forbid(unsafe_code)]

mod arguments;
mod collect;
mod environment;
mod etcd_client;
mod lanes;
mod leftovers;
mod objects;
mod released;
mod s3_client;
mod servers;
mod strangers;
mod table_client;
mod wait;

use anyhow::Result;
use clap::{Parser, Subcommand};
use holdfast_e2e::{dashboard, writer};

use crate::arguments::Run;
use crate::released::{keep, update};

#[derive(Parser)]
#[command(name = "holdfast-e2e", about = "End-to-end tests of Holdfast on a Kubernetes cluster")]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Run the tests of one or more lanes
    Run(Box<Run>),
    /// Write to a file or device and verify the data, until SIGTERM
    Write(writer::Options),
    /// Use a keyspace with the Secret of its clients
    Etcd(etcd_client::Options),
    /// Use a bucket with the Secret of its claim
    Bucket(s3_client::Options),
    /// Use a table store with the Secret of its clients
    Tables(table_client::Options),
    /// Open connections and send nothing
    Strangers(strangers::Options),
    /// Run an S3 server behind a proxy that injects faults
    S3,
    /// Run a KMS plugin
    Kms,
    /// Ask a Prometheus server each query of the chart's dashboard
    Dashboard(dashboard::Options),
    /// Replace all processes of a local cluster with those of another program, while a volume is written
    Update(update::Options),
    /// Archive a cluster of a released program, for the test that later versions can open it
    Keep(keep::Options),
}

fn main() -> Result<()> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    match Arguments::parse().verb {
        Verb::Run(run) => runtime()?.block_on(lanes::run(&run)),
        Verb::Write(options) => writer::run(&options),
        Verb::Strangers(options) => runtime()?.block_on(strangers::run(&options)),
        Verb::Etcd(options) => runtime()?.block_on(etcd_client::run(&options)),
        Verb::Bucket(options) => runtime()?.block_on(s3_client::run(&options)),
        Verb::Tables(options) => runtime()?.block_on(table_client::run(&options)),
        Verb::S3 => servers::s3(),
        Verb::Kms => servers::kms(),
        Verb::Dashboard(options) => runtime()?.block_on(dashboard::run(&options)),
        Verb::Update(options) => update::run(&options),
        Verb::Keep(options) => runtime()?.block_on(keep::run(&options)),
    }
}
