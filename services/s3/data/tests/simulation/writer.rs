//! [`Writer`]: a client that alone changes its keys, through any gateway, and so knows what each may have.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use holdfast_s3_data::{Buffers, Client, Share, Stored};
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::bodies::NewBody;
use holdfast_s3_engine::checksum::{Algorithm, Hasher};
use holdfast_s3_engine::objects::{DeleteObjects, Deletion, GetObject, Name, PutObject};
use holdfast_s3_engine::{Code, Result};
use holdfast_testkit_random::Prng;
use tokio::time::{Instant, sleep, timeout};

use crate::world::Server;

pub const BUCKET: &str = "data";
const KEYS: usize = 6;
/// All timeouts of one request together.
const ANSWER_WITHIN: Duration = Duration::from_secs(150);

/// Every object is a part of it.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| Prng::new(0).bytes(8 << 20));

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
        Writer { number, random, share: Buffers::new(32 << 20).share(), keys: Default::default(), acknowledged: 0 }
    }

    pub async fn run(&mut self, gateways: &Gateways, end: Instant) {
        while Instant::now() < end {
            let (client, key) = (Arc::clone(&self.random.pick(&gateways.borrow()).1), self.random.index(KEYS));
            let outcome = timeout(ANSWER_WITHIN, self.step(&client, key)).await.expect("a request has not ended");
            if let Err(error) = outcome {
                assert!(matches!(error.code, Code::ServiceUnavailable | Code::InsufficientStorage), "{error:?}");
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
            8..10 => return self.delete(client, key).await,
            10..14 => 9000,
            14..19 => 1 << 20,
            _ => 7 << 20,
        };
        let data = &NOISE[self.random.index(1 << 20)..][..self.random.index(length_max)];
        let mut upload = client.upload(&self.share, self.random.percent(80).then_some(data.len() as u64)).await?;
        upload.write(data).await?;
        let outcome = put(upload.finish().await?, self.name(key)).await;
        self.note_change(key, Some(data), outcome)
    }

    async fn delete(&mut self, client: &Client, key: usize) -> Result<()> {
        let deletions = vec![Deletion { key: self.name(key).key, ..Deletion::default() }];
        let outcome = client
            .change(&Caller::Server, DeleteObjects { bucket: BUCKET.into(), deletions, bypasses_governance: false })
            .await;
        self.note_change(key, None, outcome.map(drop))
    }

    fn note_change(&mut self, key: usize, value: Value, outcome: Result<()>) -> Result<()> {
        match outcome {
            Ok(()) => (self.keys[key].known, self.acknowledged) = (value, self.acknowledged + 1),
            Err(_) => self.keys[key].open.push(value),
        }
        outcome
    }

    async fn read(&mut self, client: &Client, key: usize) -> Result<()> {
        let get = GetObject { name: self.name(key), reads_data: true, ..GetObject::default() };
        let (Key { known, open }, mut data) = (&mut self.keys[key], None);
        match client.ask(&Caller::Server, get).await {
            Err(error) if error.code == Code::NoSuchKey => {}
            found => {
                let (found, data) = (found?, data.insert(Vec::new()));
                let reading = async {
                    let object = found.version.object.expect("the bucket has no versioning");
                    let mut download =
                        client.download(&self.share, object.content, 0..object.size, found.pieces).await?;
                    while let Some(bytes) = download.next().await? {
                        data.extend_from_slice(&bytes);
                    }
                    Result::Ok(())
                };
                match reading.await {
                    // A late change has replaced the object meanwhile.
                    Err(error) if error.code == Code::NoSuchKey && !open.is_empty() => return Ok(()),
                    outcome => outcome?,
                }
            }
        }
        if data.as_deref() != *known {
            let position = open.iter().position(|value| *value == data.as_deref());
            *known = open.remove(position.expect("an acknowledged change is lost, or a former one is back"));
        }
        Ok(())
    }

    fn name(&self, key: usize) -> Name {
        Name { bucket: BUCKET.into(), key: format!("{}/{key}", self.number) }
    }
}

pub async fn put(stored: Stored, name: Name) -> Result<()> {
    let (checksum, (attributes, conditions)) = (Hasher::new(Algorithm::Crc32).finish(), Default::default());
    let put = |pieces| PutObject { name, body: NewBody { pieces, md5: [0; 16], checksum }, attributes, conditions };
    stored.commit(&Caller::Server, put).await.map(drop)
}
