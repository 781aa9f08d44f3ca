//! [`Writer`]: a client that alone changes its keys, through any gateway, and so knows what each may have.

use std::assert_matches;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use holdfast_s3_data::{Buffers, Client, Share};
use holdfast_s3_engine::objects::Selection;
use holdfast_s3_engine::{Code, Result};
use holdfast_testkit_random::Prng;
use tokio::time::{Instant, sleep, timeout};

use crate::object::{NOISE, Object};
use crate::world::Server;

const KEYS: usize = 6;
/// All timeouts of one request together.
const ANSWER_WITHIN: Duration = Duration::from_secs(150);

pub type Gateways = RefCell<Vec<(Arc<Server>, Arc<Client>)>>;
/// `None`: the key has no object.
type Value = Option<&'static [u8]>;

pub struct Writer {
    number: u64,
    random: Prng,
    share: Share,
    keys: [Key; KEYS],
    pub acknowledged: u64,
}

#[derive(Default)]
struct Key {
    known: Value,
    /// Changes without an answer. Each may take effect at any later time, once.
    open: Vec<Value>,
}

impl Writer {
    pub fn new(number: u64, random: Prng) -> Writer {
        // With little memory, it reads slices instead of whole pieces.
        let share = Buffers::new(if number.is_multiple_of(2) { 32 << 20 } else { 3 << 20 }).share();
        Writer { number, random, share, keys: Default::default(), acknowledged: 0 }
    }

    pub async fn run(&mut self, gateways: &Gateways, end: Instant) {
        while Instant::now() < end {
            let (client, key) = (Arc::clone(&self.random.pick(&gateways.borrow()).1), self.random.index(KEYS));
            let outcome = timeout(ANSWER_WITHIN, self.step(&client, key)).await.expect("a request has not ended");
            if let Err(error) = outcome {
                assert_matches!(error.code, Code::ServiceUnavailable | Code::InsufficientStorage, "{error:?}");
            }
            sleep(self.random.duration(Duration::ZERO, Duration::from_millis(200))).await;
        }
    }

    pub async fn read_all(&mut self, client: &Client) {
        for key in 0..KEYS {
            self.read(client, key).await.unwrap();
        }
    }

    async fn step(&mut self, client: &Client, key: usize) -> Result<()> {
        let length_max = match self.random.below(20) {
            0..8 => return self.read(client, key).await,
            8..10 => {
                let outcome = self.object(client, key).delete().await;
                return self.note_change(key, None, outcome);
            }
            10..14 => 9000,
            14..19 => 1 << 20,
            _ => 7 << 20,
        };
        let data = &NOISE[self.random.index(1 << 20)..][..self.random.index(length_max)];
        let object = self.object(client, key);
        let mut upload = object.begin_upload(self.random.percent(80).then_some(data.len())).await?;
        upload.write(data).await?;
        self.note_change(key, Some(data), object.commit(upload).await?)
    }

    fn note_change(&mut self, key: usize, value: Value, outcome: Result<()>) -> Result<()> {
        match outcome {
            Ok(()) => (self.keys[key].known, self.acknowledged) = (value, self.acknowledged + 1),
            Err(_) => self.keys[key].open.push(value),
        }
        outcome
    }

    async fn read(&mut self, client: &Client, key: usize) -> Result<()> {
        let object = self.object(client, key);
        let Key { known, open } = &mut self.keys[key];
        let data = match object.find(Selection::All).await {
            Err(error) if error.code == Code::NoSuchKey => None,
            found => match object.read(found?).await {
                // A late change has replaced the object meanwhile.
                Err(error) if error.code == Code::NoSuchKey && !open.is_empty() => return Ok(()),
                outcome => Some(outcome?),
            },
        };
        if data.as_deref() != *known {
            let position = open.iter().position(|value| *value == data.as_deref());
            *known = open.remove(position.expect("an acknowledged change is lost, or a former one is back"));
        }
        Ok(())
    }

    fn object<'a>(&self, client: &'a Client, key: usize) -> Object<'a> {
        Object { share: self.share.clone(), ..Object::new(client, format!("{}/{key}", self.number), key == 0) }
    }
}
