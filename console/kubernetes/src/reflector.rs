//! Keeps a part of the inventory equal to the objects of one kind. Only what the console shows of each is kept.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use futures::StreamExt as _;
use holdfast_console_server::Inventory;
use kube::runtime::watcher::{self, Event};

use kube::{Api, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use tokio::sync::watch;

/// Keeps the memory for one page of a list small.
const PAGE_OBJECTS: u32 = 200;
/// A watch that has heard nothing for about this long is taken for broken.
const WATCH_SECONDS: u32 = 30;
const LIST_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// What one object adds to the inventory.
pub trait Part: Send + 'static {
    fn add_to(&self, inventory: &mut Inventory);
    fn remove_from(&self, inventory: &mut Inventory);
}

/// `what` names the objects in messages. `part` returns `None` for an object that is of no interest.
pub fn spawn<K, P>(
    inventory: &watch::Sender<Inventory>,
    what: &'static str,
    api: Api<K>,
    part: impl Fn(K) -> Option<P> + Send + 'static,
) where
    K: Resource + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
    P: Part,
{
    let inventory = inventory.clone();
    inventory.send_modify(|inventory| drop(inventory.failures.insert(what, (None, "they are being read".to_owned()))));
    tokio::spawn(async move {
        let (mut parts, mut listed) = (BTreeMap::<String, P>::new(), BTreeMap::new());
        loop {
            let config = watcher::Config::default().page_size(PAGE_OBJECTS).timeout(WATCH_SECONDS);
            let mut events = watcher::watcher(api.clone(), config).boxed();
            while let Some(event) = events.next().await {
                let mut has_failed = false;
                inventory.send_modify(|inventory| match event {
                    Ok(Event::Init) => listed.clear(),
                    Ok(Event::InitApply(object)) => listed.extend(object.uid().zip(part(object))),
                    Ok(Event::InitDone) => {
                        parts.values().for_each(|part| part.remove_from(inventory));
                        parts = std::mem::take(&mut listed);
                        parts.values().for_each(|part| part.add_to(inventory));
                        inventory.failures.remove(what);
                    }
                    Ok(Event::Apply(object)) => replace(&mut parts, object.uid(), part(object), inventory),
                    Ok(Event::Delete(object)) => replace(&mut parts, object.uid(), None, inventory),
                    // The watch is too old, and the objects are listed again.
                    Err(watcher::Error::WatchError(status)) if status.code == 410 => {}
                    Err(error) => {
                        let since = inventory.failures.get(what).map_or(Some(SystemTime::now()), |(since, _)| *since);
                        inventory.failures.insert(what, (since, error.to_string()));
                        has_failed = true;
                    }
                });
                // A watch that resumes would not report that it works again.
                if has_failed {
                    break;
                }
            }
            tokio::time::sleep(LIST_AGAIN_AFTER).await;
        }
    });
}

fn replace<P: Part>(parts: &mut BTreeMap<String, P>, uid: Option<String>, part: Option<P>, inventory: &mut Inventory) {
    let uid = uid.unwrap_or_default();
    if let Some(former) = parts.remove(&uid) {
        former.remove_from(inventory);
    }
    if let Some(part) = part {
        part.add_to(inventory);
        parts.insert(uid, part);
    }
}
