//! Items as the keys of a keyspace.

use std::path::PathBuf;

use anyhow::{Error, Result};
use holdfast_testkit_etcd::{Client, Method, Target, pb};

use super::endpoints::Endpoints;
use crate::home::Home;
use crate::status::Operation;
use crate::store::{ITEM_BYTES, Store, User};
use crate::world::World;

/// It grows by its journal, and by the history of the longest episode.
pub const USER: User = User { name: "keyspace", create, open, growth_mib_max: 64 };
/// The one that `dev up` creates.
const KEYSPACE: &str = "default";
const URLS: &str = "keyspace.urls";
const CREDENTIALS: &str = "keyspace.credentials";

struct Keys(Endpoints<Client>);

impl Store for Keys {
    fn write(&mut self, item: u64, data: &[u8]) -> Result<()> {
        self.0.call(async |client| Ok(client.put(&item.to_string(), data).await?)).map(drop)
    }

    fn read(&mut self, item: u64) -> Result<Vec<u8>> {
        let (_, pair) = self.0.call(async |client| Ok(client.get(&item.to_string()).await?))?;
        Ok(pair.map_or_else(|| vec![0; ITEM_BYTES], |pair| pair.value.to_vec()))
    }

    fn delete(&mut self, item: u64) -> Result<()> {
        let request = pb::DeleteRangeRequest { key: item.to_string().into(), ..Default::default() };
        self.0.call(async |client| Ok(client.call::<pb::DeleteRangeResponse>(Method::DeleteRange, request).await?))?;
        Ok(())
    }

    fn audit(&mut self) -> Result<Vec<u8>> {
        self.0.call(async |client| {
            let (revision, _) = client.get("0").await?;
            let request = pb::CompactionRequest { revision, physical: true };
            Ok(client.call::<pb::HeaderResponse>(Method::Compact, request).await?)
        })?;
        self.read_all()
    }

    fn may_refuse(&self, _: Operation, _: &Error) -> bool {
        true
    }
}

fn create(world: &World) -> Result<Vec<String>> {
    let urls = world.endpoints(|cluster| cluster.keyspace(KEYSPACE).map(|(urls, _)| urls))?;
    world.home.save(URLS, &urls)?;
    world.home.holdfast(&format!("keyspace credentials {KEYSPACE} --dir {}", world.home.path(CREDENTIALS)))?;
    Ok(vec![KEYSPACE.to_owned()])
}

fn open(home: &Home) -> Result<Box<dyn Store>> {
    let credentials = PathBuf::from(home.path(CREDENTIALS));
    let target = Target::with_tls(home.load(URLS)?, &credentials, &credentials)?;
    Ok(Box::new(Keys(Endpoints::new(target.urls.len(), |number| target.client(number))?)))
}
