//! `holdfast-e2e bucket`: the client of a bucket in a pod.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};
use holdfast_testkit_s3::{Client, check_while};

use crate::wait::for_file_and_progress;

#[derive(Args)]
pub struct Options {
    /// Where the Secret of the claim is mounted
    #[arg(long)]
    secret: PathBuf,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Write an object
    Put { key: String, text: String },
    /// Print an object
    Get {
        key: String,
        /// Another bucket than that of the claim
        #[arg(long)]
        bucket: Option<String>,
    },
    /// Write and read until the file exists and 100 further writes have succeeded, and check the answers
    Check { until: PathBuf },
}

pub async fn run(Options { secret, verb }: &Options) -> Result<()> {
    let read = |name: &str| std::fs::read_to_string(secret.join(name));
    let client = Client::new(
        vec![read("AWS_ENDPOINT_URL")?],
        &read("AWS_ACCESS_KEY_ID")?,
        &read("AWS_SECRET_ACCESS_KEY")?,
        &read("ca.crt")?,
    )?;
    let own = read("BUCKET_NAME")?;
    match verb {
        Verb::Put { key, text } => drop(client.put(&format!("{own}/{key}"), text.clone()).await?),
        Verb::Get { key, bucket } => {
            println!(
                "{}",
                String::from_utf8_lossy(&client.get(&format!("{}/{key}", bucket.as_ref().unwrap_or(&own))).await?)
            );
        }
        Verb::Check { until } => println!(
            "{:?}",
            check_while(&client, &own, async |writes| for_file_and_progress(until, writes).await).await?
        ),
    }
    Ok(())
}
