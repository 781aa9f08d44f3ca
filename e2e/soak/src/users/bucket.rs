//! Items as the objects of a bucket.

use anyhow::{Context, Error, Result};
use holdfast_testkit_s3::Client;

use super::endpoints::Endpoints;
use crate::home::{Home, text};
use crate::status::Operation;
use crate::store::{ITEM_BYTES, Store, User};
use crate::world::World;

/// It grows by its journal, and by the replaced objects that wait in the trash for ten minutes.
pub const USER: User = User { name: "bucket", create, open, growth_mib_max: 80 };
/// The one that `dev up` creates.
const STORE: &str = "default";
const URLS: &str = "bucket.urls";
const ACCESS_KEY: &str = "bucket.key";

struct Objects {
    home: Home,
    endpoints: Endpoints<Client>,
}

impl Store for Objects {
    fn write(&mut self, item: u64, data: &[u8]) -> Result<()> {
        self.endpoints.call(async |client| client.put(&format!("soak/{item}"), data.to_vec()).await).map(drop)
    }

    fn read(&mut self, item: u64) -> Result<Vec<u8>> {
        let reply = self.endpoints.call(async |client| client.send(&format!("GET /soak/{item}"), &[], "").await)?;
        Ok(if reply.code() == "NoSuchKey" { vec![0; ITEM_BYTES] } else { reply.success()?.body.to_vec() })
    }

    fn delete(&mut self, item: u64) -> Result<()> {
        let reply = self.endpoints.call(async |client| client.send(&format!("DELETE /soak/{item}"), &[], "").await)?;
        reply.success().map(drop)
    }

    fn audit(&mut self) -> Result<Vec<u8>> {
        self.home.holdfast(&format!("s3 check {STORE}"))?;
        self.read_all()
    }

    fn may_refuse(&self, _: Operation, _: &Error) -> bool {
        true
    }
}

fn create(world: &World) -> Result<Vec<String>> {
    let urls = world.endpoints(|cluster| cluster.s3_store(STORE).map(|(urls, _)| urls))?;
    world.home.save(URLS, &urls)?;
    world.home.save(ACCESS_KEY, &world.cluster.s3_key(STORE, "admin")?)?;
    let store = world.home.json(&format!("s3 get {STORE}"))?;
    let volumes = store["volumes"].as_array().context("the S3 store must have volumes")?;
    volumes.iter().map(|volume| Ok(text(volume, "name")?.to_owned())).collect()
}

fn open(home: &Home) -> Result<Box<dyn Store>> {
    let [id, secret, authority]: [String; 3] = home.load(ACCESS_KEY)?;
    let client = Client::new(home.load(URLS)?, &id, &secret, &authority)?;
    let mut endpoints = Endpoints::new(client.urls.len(), |number| Ok(client.at(number)))?;
    endpoints.call(async |client| client.put("soak", "").await)?;
    Ok(Box::new(Objects { home: home.clone(), endpoints }))
}
