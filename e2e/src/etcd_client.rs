//! `holdfast-e2e etcd`: the client of a keyspace in a pod.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use holdfast_testkit_etcd::{Target, check_while};

use crate::wait::for_file_and_progress;

#[derive(Args)]
pub struct Options {
    /// Where the Secret of the keyspace is mounted
    #[arg(long)]
    secret: PathBuf,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Write a key
    Put { key: String, value: String },
    /// Print the value of a key
    Get { key: String },
    /// Put, get and watch until the file exists and 100 further puts have succeeded, and check the history
    Check { until: PathBuf },
}

pub async fn run(Options { secret, verb }: &Options) -> Result<()> {
    let target = Target::with_tls(vec![std::fs::read_to_string(secret.join("endpoint"))?], secret, secret)?;
    match verb {
        Verb::Put { key, value } => println!("{}", target.client(0)?.put(key, value.as_str()).await?),
        Verb::Get { key } => {
            let found = target.client(0)?.get(key).await?.1.context("the key does not exist")?;
            println!("{}", String::from_utf8_lossy(&found.value));
        }
        Verb::Check { until } => {
            println!("{:?}", check_while(&target, async |puts| for_file_and_progress(until, puts).await).await?);
        }
    }
    Ok(())
}
