//! `holdfast-e2e tables`: the client of a table store in a pod.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use holdfast_testkit_tables::Client;
use holdfast_testkit_tables::accounts::Accounts;

const NOTES: &str = "notes";
/// The item that `check` writes once its transfers are under way.
pub const BEGUN_ITEM: &str = "begun";
const WRITES_OF_STEP: usize = 50;

#[derive(Args)]
pub struct Options {
    /// Where the Secret of the store is mounted
    #[arg(long)]
    secret: PathBuf,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Create the table for `put` and `get`
    Create,
    /// Write an item
    Put { id: String, text: String },
    /// Print an item
    Get { id: String },
    /// Transfer amounts between accounts until the file exists, and check each balance
    Check { until: PathBuf },
    /// Check that all accounts exist, and that each transfer is whole
    Audit,
}

pub async fn run(Options { secret, verb }: &Options) -> Result<()> {
    let read = |name: &str| std::fs::read_to_string(secret.join(name));
    let client = Client::new(
        vec![read("AWS_ENDPOINT_URL_DYNAMODB")?],
        &read("AWS_ACCESS_KEY_ID")?,
        &read("AWS_SECRET_ACCESS_KEY")?,
        &read("ca.crt")?,
    )?;
    // 8 MiB, so that two parts have enough to give to a third.
    let accounts = Accounts { table: "accounts".into(), count: 2048, padding_bytes: 4096 };
    match verb {
        Verb::Create => client.create_table(NOTES).await?,
        Verb::Put { id, text } => client.put(NOTES, id, text).await?,
        Verb::Get { id } => println!("{}", client.get(NOTES, id).await?.context("the item does not exist")?),
        Verb::Check { until } => {
            let mut workload = accounts.start(&client).await?;
            workload.wait_for_writes(WRITES_OF_STEP).await?;
            client.put(NOTES, BEGUN_ITEM, "yes").await?;
            while !until.exists() {
                workload.wait_for_writes(WRITES_OF_STEP).await?;
            }
            println!("{:?}", accounts.finish(workload, &client).await?);
        }
        Verb::Audit => {
            let balances = accounts.balances(&client).await?;
            ensure!(balances.iter().any(|balance| *balance != 0), "the store has no transfer");
        }
    }
    Ok(())
}
