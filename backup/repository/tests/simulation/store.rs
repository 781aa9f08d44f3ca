//! An object store in memory. Every operation waits for the scheduler, may fail before or after it takes
//! effect, and a listing reads one object at a time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::task::Poll;

use bytes::Bytes;
use holdfast_backup_repository::{Created, Listed, Store};
use holdfast_testkit_random::Prng;

type Objects = BTreeMap<String, Bytes>;

#[derive(Debug)]
pub struct Failed;

pub struct Model {
    pub objects: RefCell<Objects>,
    /// An earlier state, from which stale listings are answered. It is empty at first.
    earlier: RefCell<Objects>,
    pub dice: RefCell<Prng>,
    pub failure_percent: Cell<u32>,
    pub stale_percent: Cell<u32>,
    /// An object that would take the sum of their lengths beyond this is refused.
    pub capacity_bytes: Cell<usize>,
    pub log: RefCell<Vec<String>>,
}

/// Returns to the scheduler once.
pub async fn pause() {
    let mut has_paused = false;
    std::future::poll_fn(|_| if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending })
        .await;
}

impl Model {
    pub fn new(dice: Prng) -> Model {
        let (objects, earlier, log) = Default::default();
        Model {
            objects,
            earlier,
            dice: dice.into(),
            failure_percent: 0.into(),
            stale_percent: 0.into(),
            capacity_bytes: usize::MAX.into(),
            log,
        }
    }

    pub fn used_bytes(&self) -> usize {
        self.objects.borrow().values().map(Bytes::len).sum()
    }

    pub fn percent(&self, percent: u32) -> bool {
        self.dice.borrow_mut().percent(percent)
    }

    async fn step<T>(&self, what: &str, key: &str, effect: impl FnOnce(&mut Objects) -> T) -> Result<T, Failed> {
        pause().await;
        if self.percent(self.failure_percent.get()) {
            return Err(Failed);
        }
        self.log.borrow_mut().push(format!("{what} {}", key.splitn(3, '/').last().unwrap()));
        let result = effect(&mut self.objects.borrow_mut());
        if self.percent(self.failure_percent.get()) { Err(Failed) } else { Ok(result) }
    }
}

fn next_in(objects: &Objects, prefix: &str, after: &str) -> Option<Listed> {
    let (key, content) = objects.range((Bound::Excluded(format!("{prefix}{after}")), Bound::Unbounded)).next()?;
    Some(Listed { name: key.strip_prefix(prefix)?.to_owned(), bytes: content.len() as u64 })
}

impl Store for Model {
    type Error = Failed;

    async fn create(&self, key: &str, content: Bytes) -> Result<Created, Failed> {
        if self.used_bytes() + content.len() > self.capacity_bytes.get() {
            return Err(Failed);
        }
        let create = |objects: &mut Objects| {
            let created = if objects.contains_key(key) { Created::Before } else { Created::Now };
            objects.entry(key.to_owned()).or_insert(content);
            created
        };
        let created = self.step("create", key, create).await?;
        // The client has repeated the request, because the reply was lost.
        Ok(if self.percent(self.failure_percent.get()) { Created::Before } else { created })
    }

    async fn get(&self, key: &str) -> Result<Option<Bytes>, Failed> {
        self.step("get", key, |objects| objects.get(key).cloned()).await
    }

    async fn delete(&self, key: &str) -> Result<(), Failed> {
        self.step("delete", key, |objects| _ = objects.remove(key)).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<Listed>, Failed> {
        if self.percent(1) {
            self.earlier.borrow_mut().clone_from(&self.objects.borrow());
        }
        let stale = self.percent(self.stale_percent.get()).then(|| self.earlier.borrow().clone());
        let (prefix, mut listed) = (format!("{directory}/"), Vec::<Listed>::new());
        loop {
            let after = listed.last().map_or("", |last| &last.name);
            let next = |objects: &mut Objects| next_in(stale.as_ref().unwrap_or(objects), &prefix, after);
            // Pages have random lengths.
            let next = match listed.is_empty() || self.percent(30) {
                true => self.step(if stale.is_some() { "list (stale)" } else { "list" }, directory, next).await?,
                false => next(&mut self.objects.borrow_mut()),
            };
            match next {
                Some(next) => listed.push(next),
                None => return Ok(listed),
            }
        }
    }

    fn random(&self) -> u64 {
        self.dice.borrow_mut().next_u64()
    }
}
