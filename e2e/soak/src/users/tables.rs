//! Items as those of a table. Before each write, a transaction moves an amount between two accounts of a second table, and
//! changes their keys in its global index.

use std::fmt;

use anyhow::{Context, Error, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use holdfast_testkit_cluster::wait_for;
use holdfast_testkit_random::Prng;
use holdfast_testkit_tables::{Client, key};
use serde_json::{Value, json};

use super::endpoints::Endpoints;
use crate::home::{Home, text};
use crate::status::Operation;
use crate::store::{ITEM_BYTES, Store, User};
use crate::world::World;

/// It grows by the journals of its parts.
pub const USER: User = User { name: "tables", create, open, growth_mib_max: 128 };
/// The one that `dev up` creates.
const STORE: &str = "default";
const URLS: &str = "tables.urls";
const ACCESS_KEY: &str = "tables.key";
const ITEM_TABLE: &str = "items";
const ACCOUNT_TABLE: &str = "accounts";
/// The attribute with the token of an account's last transfer, and the index by that.
const LAST_TRANSFER: &str = "lastTransfer";
const ACCOUNTS: usize = 10;

struct Tables {
    home: Home,
    endpoints: Endpoints<Client>,
    /// As they must be after the last transfer. The sum of their balances is zero.
    accounts: [Option<Account>; ACCOUNTS],
    transfers: u64,
    last_transfer: Value,
    /// Otherwise it is repeated with its token, so that every balance is known.
    is_transfer_acknowledged: bool,
}

#[derive(Default)]
struct Account {
    balance: i64,
    last_token: String,
}

/// Marks an error that no problem of the cluster excuses.
#[derive(Debug)]
struct WrongData;

impl Store for Tables {
    fn write(&mut self, item: u64, data: &[u8]) -> Result<()> {
        if self.is_transfer_acknowledged {
            self.plan_transfer();
        }
        self.send_transfer()?;
        let content = BASE64_STANDARD.encode(data);
        self.endpoints.call(async |client| client.put(ITEM_TABLE, &item.to_string(), &content).await)
    }

    fn read(&mut self, item: u64) -> Result<Vec<u8>> {
        match self.endpoints.call(async |client| client.get(ITEM_TABLE, &item.to_string()).await)? {
            Some(content) => BASE64_STANDARD.decode(content).context(WrongData),
            None => Ok(vec![0; ITEM_BYTES]),
        }
    }

    fn delete(&mut self, item: u64) -> Result<()> {
        self.endpoints.call(async |client| client.delete(ITEM_TABLE, &item.to_string()).await)
    }

    fn audit(&mut self) -> Result<Vec<u8>> {
        // Also one that was acknowledged must not count again.
        self.send_transfer()?;
        let accounts = self.scan(json!({ "TableName": ACCOUNT_TABLE, "ConsistentRead": true }))?;
        self.compare_accounts(accounts).context(WrongData)?;
        wait_for("the index matches its table", || {
            let rows = self.scan(json!({ "TableName": ACCOUNT_TABLE, "IndexName": LAST_TRANSFER }))?;
            self.compare_accounts(rows)
        })?;
        self.check()?;
        self.read_all()
    }

    fn may_refuse(&self, _: Operation, error: &Error) -> bool {
        !error.is::<WrongData>()
    }
}

impl Tables {
    fn plan_transfer(&mut self) {
        self.transfers += 1;
        let token = format!("transfer-{}", self.transfers);
        let mut random = Prng::new(self.transfers);
        let payer = random.index(ACCOUNTS);
        let payee = (payer + 1 + random.index(ACCOUNTS - 1)) % ACCOUNTS;
        let amount = random.between(1, 1000) as i64;
        let updates = [(payer, -amount), (payee, amount)].map(|(number, change)| {
            let account = self.accounts[number].get_or_insert_default();
            account.balance += change;
            account.last_token.clone_from(&token);
            json!({ "Update": {
                "TableName": ACCOUNT_TABLE,
                "Key": key(number),
                "UpdateExpression": format!("ADD balance :change SET {LAST_TRANSFER} = :token"),
                "ExpressionAttributeValues": { ":change": { "N": change.to_string() }, ":token": { "S": token } },
            } })
        });
        self.last_transfer = json!({ "ClientRequestToken": token, "TransactItems": updates });
        self.is_transfer_acknowledged = false;
    }

    fn send_transfer(&mut self) -> Result<()> {
        self.endpoints.call(async |client| client.call("TransactWriteItems", &self.last_transfer).await)?;
        self.is_transfer_acknowledged = true;
        Ok(())
    }

    fn scan(&mut self, request: Value) -> Result<Vec<Value>> {
        self.endpoints.call(async |client| client.scan_pages(request).await)
    }

    fn compare_accounts(&self, mut items: Vec<Value>) -> Result<()> {
        items.sort_by_key(|item| item["id"]["S"].as_str().and_then(|id| id.parse::<usize>().ok()));
        let items = Value::Array(items);
        let accounts = self.accounts.iter().enumerate();
        let expected: Value = accounts.filter_map(|(number, account)| Some(account.as_ref()?.item(number))).collect();
        ensure!(items == expected, "the accounts are {items} instead of {expected}");
        Ok(())
    }

    /// Only a check of a store at rest compares its parts with each other.
    fn check(&self) -> Result<()> {
        wait_for("a check of the store is complete", || match self.home.json(&format!("tables check {STORE}")) {
            Err(error) if error.to_string().contains("is damaged") => Ok(Err(error.context(WrongData))),
            check => {
                ensure!(check?["complete"] == true, "the store was in use");
                Ok(Ok(()))
            }
        })?
    }
}

impl Account {
    fn item(&self, number: usize) -> Value {
        let mut item = key(number);
        item["balance"] = json!({ "N": self.balance.to_string() });
        item[LAST_TRANSFER] = json!({ "S": self.last_token });
        item
    }
}

impl fmt::Display for WrongData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("wrong data")
    }
}

fn create(world: &World) -> Result<Vec<String>> {
    let urls = world.endpoints(|cluster| cluster.store("tables", STORE).map(|(urls, _)| urls))?;
    world.home.save(URLS, &urls)?;
    world.home.save(ACCESS_KEY, &world.cluster.store_key("tables", STORE, "admin")?)?;
    let store = world.home.json(&format!("tables get {STORE}"))?;
    let volumes = store["volumes"].as_array().context("the table store must have volumes")?;
    ensure!(volumes.len() > 1, "the table store must have several parts");
    volumes.iter().map(|volume| Ok(text(volume, "name")?.to_owned())).collect()
}

fn open(home: &Home) -> Result<Box<dyn Store>> {
    let [id, secret, authority]: [String; 3] = home.load(ACCESS_KEY)?;
    let urls: Vec<String> = home.load(URLS)?;
    let client = Client::new(urls.clone(), &id, &secret, &authority)?;
    let mut endpoints = Endpoints::new(urls.len(), |number| Ok(client.at(number)))?;
    endpoints.call(async |client| client.create_table(ITEM_TABLE).await)?;
    endpoints.call(async |client| client.create_table_with_index(ACCOUNT_TABLE, LAST_TRANSFER).await)?;
    Ok(Box::new(Tables {
        home: home.clone(),
        endpoints,
        accounts: Default::default(),
        transfers: 0,
        last_transfer: Value::Null,
        is_transfer_acknowledged: true,
    }))
}
