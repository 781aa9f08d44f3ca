//! [`Accounts`]: clients that transfer amounts in transactions. Each repeats a transfer with its token until it succeeds, so
//! every balance is known in the end. At any instant the sum of all is zero.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_testkit_random::Prng;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::client::{Client, key, number};
use crate::workload::{Summary, Worker, Workload};

const CREATED_AT_ONCE: usize = 32;
/// Backups and mirrors run with the lowest priority, so the clients have to leave them some processor time.
const PAUSE_FACTOR: u32 = 8;
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Every fourth transfer comes from one of so many accounts, which causes conflicts.
const BUSY_ACCOUNTS: usize = 4;
const PASSING_REFUSALS: [&str; 3] =
    ["TransactionCanceledException", "TransactionInProgressException", "ThrottlingException"];

#[derive(Clone)]
pub struct Accounts {
    /// At most 20 bytes, since tokens begin with it.
    pub table: String,
    /// At least four.
    pub count: usize,
    /// Gives the parts something to move.
    pub padding_bytes: usize,
}

impl Accounts {
    /// The table must be new. Each client ends with what it has added to each account.
    pub async fn start(&self, client: &Client) -> Result<Workload<Vec<i64>>> {
        client.create_table(&self.table).await?;
        let padding = &"x".repeat(self.padding_bytes);
        let create = |account: usize| async move { client.put(&self.table, &account.to_string(), padding).await };
        stream::iter(0..self.count).map(create).buffer_unordered(CREATED_AT_ONCE).try_collect::<()>().await?;
        Ok(Workload::start(client, |worker| self.clone().transfer(worker)))
    }

    /// Stops the clients, and compares each balance with their transfers.
    pub async fn finish(&self, workload: Workload<Vec<i64>>, client: &Client) -> Result<Summary> {
        let (summary, changes) = workload.stop().await?;
        for (account, balance) in self.balances(client).await?.into_iter().enumerate() {
            let expected: i64 = changes.iter().map(|of_worker| of_worker[account]).sum();
            ensure!(balance == expected, "account {account} has {balance} instead of {expected}");
        }
        Ok(summary)
    }

    /// For a store in which no transaction is under way, since a scan is no snapshot.
    ///
    /// # Errors
    /// An account is missing or there twice, or the sum is not zero.
    pub async fn balances(&self, client: &Client) -> Result<Vec<i64>> {
        let mut balances = vec![None; self.count];
        for item in client.scan(&self.table, "id, balance").await? {
            let account: usize = item["id"]["S"].as_str().context("an item has no key")?.parse()?;
            let balance = item.get("balance").map_or(Ok(0), number)?;
            ensure!(balances[account].replace(balance).is_none(), "account {account} is there twice");
        }
        let balances: Vec<i64> = balances.into_iter().collect::<Option<_>>().context("an account is missing")?;
        let sum: i64 = balances.iter().sum();
        ensure!(sum == 0, "the sum of all accounts has changed by {sum}");
        Ok(balances)
    }

    async fn transfer(self, mut worker: Worker) -> Result<Vec<i64>> {
        let mut random = Prng::new(worker.number as u64);
        let mut changes = vec![0; self.count];
        while !worker.is_stopping() {
            let payers = if random.one_in(4) { BUSY_ACCOUNTS } else { self.count };
            let payer = random.index(payers);
            let payee = (payer + 1 + random.index(self.count - 1)) % self.count;
            let amount = random.between(1, 1000) as i64;
            let request = json!({
                "ClientRequestToken": format!("{}{:016x}", self.table, random.next_u64()),
                "TransactItems": [self.addition(payer, -amount), self.addition(payee, amount)],
            });
            let began = Instant::now();
            commit(&mut worker, &request).await?;
            sleep(PAUSE_MAX.min(began.elapsed() * PAUSE_FACTOR)).await;
            changes[payer] -= amount;
            changes[payee] += amount;
        }
        Ok(changes)
    }

    fn addition(&self, account: usize, amount: i64) -> Value {
        json!({ "Update": {
            "TableName": self.table,
            "Key": key(account),
            "UpdateExpression": "ADD balance :amount",
            "ConditionExpression": "attribute_exists(id)",
            "ExpressionAttributeValues": { ":amount": { "N": amount.to_string() } },
        } })
    }
}

async fn commit(worker: &mut Worker, request: &Value) -> Result<()> {
    loop {
        let Some(reply) = worker.write("TransactWriteItems", request).await else { continue };
        let has_missed_account = reply.body["CancellationReasons"].to_string().contains("ConditionalCheckFailed");
        if has_missed_account || !PASSING_REFUSALS.contains(&reply.code()) {
            return reply.success().map(drop);
        }
    }
}
