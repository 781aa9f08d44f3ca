//! Operations on an object store, with time limits, repetition and limits of bandwidth.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use holdfast_backup_format::StoreId;
use holdfast_backup_repository::{Created, Listed, Store, is_data, is_slots};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt as _, PutMode};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::error::joined;
use crate::failure::{DIRECTORY, Failure, found};
use crate::pace::Pace;
use crate::{Error, Lock, direct, directory};

/// The object with the identifier of the store.
pub(crate) const FORMAT: &str = "format";
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A transfer that is slower than this counts as hanging.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// The manifest of a full volume of 64 TiB has about 400 MiB.
const OBJECT_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Bytes per second to and from the store, on average.
    pub upload: Option<NonZeroU64>,
    pub download: Option<NonZeroU64>,
    /// Time for an answer, apart from that for the transfer.
    pub answer_within: Duration,
    /// How long an operation is repeated while it fails for a reason that may pass.
    pub repeat_for: Duration,
    pub read_only: bool,
    /// The user promises that no other process writes to the store. The server then need not create objects atomically.
    pub single_writer: bool,
    /// Only for S3.
    pub lock: Option<Lock>,
}

impl Default for Options {
    fn default() -> Options {
        let (answer_within, repeat_for) = (Duration::from_secs(30), Duration::from_secs(300));
        Options {
            upload: None,
            download: None,
            answer_within,
            repeat_for,
            read_only: false,
            single_writer: false,
            lock: None,
        }
    }
}

pub(crate) struct Objects {
    client: Arc<dyn ObjectStore>,
    directory: Option<Arc<LocalFileSystem>>,
    /// The content of [`FORMAT`], once a store in a directory is open. Paths lead elsewhere if it is unmounted.
    format: Option<Bytes>,
    pub(crate) options: Options,
    upload: Pace,
    download: Pace,
    /// With a single writer, held from the check that an object is absent to its creation. Chosen by a hash of the name.
    creating: [Mutex<()>; 64],
}

impl Objects {
    pub(crate) fn new(
        client: Arc<dyn ObjectStore>,
        directory: Option<Arc<LocalFileSystem>>,
        options: Options,
    ) -> Objects {
        Objects {
            client,
            directory,
            format: None,
            options,
            upload: Pace::new(options.upload),
            download: Pace::new(options.download),
            creating: [const { Mutex::const_new(()) }; 64],
        }
    }

    /// From now on, a directory without this store is neither written to nor taken for empty.
    pub(crate) fn of_store(self, id: StoreId) -> Objects {
        Objects { format: self.directory.is_some().then(|| id.encode().into()), ..self }
    }

    /// Whether the store answers at this moment.
    pub(crate) async fn answers(&self) -> bool {
        matches!(self.fetch(FORMAT, None).await, Ok(Some(_)))
    }

    /// The length of the object, if it exists.
    pub(crate) async fn length(&self, key: &str) -> Result<Option<u64>, Error> {
        self.read(key, || self.head(key)).await
    }

    /// Returns fewer bytes if the object ends early, and `None` if it does not exist.
    pub(crate) async fn range(&self, key: &str, range: std::ops::Range<u64>) -> Result<Option<Bytes>, Error> {
        let attempt = || async {
            let (length, copy) = (range.end - range.start, range.clone());
            let read = self.directly(key, length, move |path| Ok(direct::try_read(path, copy)));
            if let Some(content) = read.await?.flatten() {
                self.pace_download(key, length).await;
                return Ok(Some(content));
            }
            match self.fetch(key, Some(range.clone().into())).await {
                // Each kind of store has its own error for a range behind the end.
                Err(Failure::Client(_)) if self.head(key).await?.is_some_and(|length| length <= range.start) => {
                    Ok(Some(Bytes::new()))
                }
                fetched => fetched,
            }
        };
        self.read(key, attempt).await
    }

    pub(crate) async fn directories(&self, directory: &str) -> Result<Vec<String>, Error> {
        let path = Path::from(directory);
        let attempt = || async {
            if let Some(entries) = self.read_directory(&path).await? {
                return Ok(entries.directories);
            }
            let listed = self.within(0, self.client.list_with_delimiter(Some(&path))).await?;
            Ok(listed.common_prefixes.iter().filter_map(|prefix| prefix.filename().map(str::to_owned)).collect())
        };
        self.repeat("list", directory, attempt).await
    }

    /// The objects in a directory, without those in its subdirectories.
    pub(crate) async fn files(&self, directory: &str) -> Result<Vec<directory::Found>, Error> {
        let path = Path::from(directory);
        let attempt = || async {
            if let Some(entries) = self.read_directory(&path).await? {
                return Ok(entries.files);
            }
            let (mut objects, mut listed) = (self.client.list(Some(&path)), Vec::new());
            while let Some(object) = self.within(0, async { objects.next().await.transpose() }).await? {
                let name = object.location.filename().filter(|_| object.location.parent().as_ref() == Some(&path));
                let written_unix_ms = object.last_modified.timestamp_millis().unsigned_abs();
                listed.extend(name.map(|name| directory::Found {
                    name: name.into(),
                    bytes: object.size,
                    written_unix_ms,
                }));
            }
            Ok(listed)
        };
        self.repeat("list", directory, attempt).await
    }

    /// `None`: the store is not a directory.
    async fn read_directory(&self, path: &Path) -> Result<Option<directory::Entries>, Failure> {
        let Some(root) = &self.directory else { return Ok(None) };
        let path = root.path_to_filesystem(path)?;
        let entries = self.blocking(directory::LISTING_BYTES, move || directory::read(&path)).await?;
        self.check_mounted().await?;
        Ok(Some(entries))
    }

    /// Repeats a read. A pack or manifest that is refused while the store answers is damaged.
    async fn read<T, F>(&self, key: &str, attempt: impl Fn() -> F) -> Result<Option<T>, Error>
    where
        F: Future<Output = Result<Option<T>, Failure>>,
    {
        let attempt = || async {
            let answer = attempt().await?;
            if answer.is_none() {
                self.check_mounted().await?;
            }
            Ok(answer)
        };
        match self.repeat("read", key, attempt).await {
            Err(Error::Store { cause, .. } | Error::Denied { cause, .. }) if is_data(key) && self.answers().await => {
                match attempt().await {
                    // A link may be too slow for large objects.
                    Err(failure @ (Failure::TimedOut(_) | Failure::Unmounted)) => Err(failure.into_error("read", key)),
                    Err(_) => Err(Error::Unreadable { object: key.to_owned(), cause }),
                    Ok(answer) => Ok(answer),
                }
            }
            result => result,
        }
    }

    async fn check_mounted(&self) -> Result<(), Failure> {
        match &self.format {
            Some(format) if self.fetch(FORMAT, None).await?.as_ref() != Some(format) => Err(Failure::Unmounted),
            _ => Ok(()),
        }
    }

    /// Only the data of volumes waits for the limit, so that a listing is not held up by a check of all data.
    async fn pace_download(&self, key: &str, bytes: u64) {
        if is_slots(key) { self.download.wait(bytes).await } else { self.download.count(bytes) }
    }

    async fn create_once(&self, key: &str, content: &Bytes) -> Result<Created, Failure> {
        if self.options.single_writer {
            return self.create_alone(key, content).await;
        }
        let (path, length, copy) = (Path::from(key), content.len() as u64, content.clone());
        if self.directly(key, length, move |path| direct::try_create(path, &copy)).await? == Some(true) {
            return Ok(Created::Now);
        }
        let put = self.client.put_opts(&path, content.clone().into(), PutMode::Create.into());
        match self.within(length, put).await {
            Err(Failure::Client(object_store::Error::AlreadyExists { .. })) => {
                self.head(key).await?.map(|_| Created::Before).ok_or(Failure::Conflict)
            }
            created => created.map(|_| Created::Now),
        }
    }

    /// Replaces a conditional write, for a single writer.
    async fn create_alone(&self, key: &str, content: &Bytes) -> Result<Created, Failure> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        let _creating = self.creating[hash as usize % self.creating.len()].lock().await;
        if self.head(key).await?.is_some() {
            return Ok(Created::Before);
        }
        self.within(content.len() as u64, self.client.put(&Path::from(key), content.clone().into())).await?;
        Ok(Created::Now)
    }

    /// Calls a function of [`direct`], if the object is a file and `bytes` are worth it.
    async fn directly<T: Send + 'static>(
        &self,
        key: &str,
        bytes: u64,
        call: impl FnOnce(&std::path::Path) -> std::io::Result<T> + Send + 'static,
    ) -> Result<Option<T>, Failure> {
        let is_worth = (direct::PIECE_BYTES as u64..=OBJECT_BYTES_MAX).contains(&bytes);
        let Some(directory) = self.directory.as_ref().filter(|_| is_worth) else { return Ok(None) };
        let path = directory.path_to_filesystem(&Path::from(key))?;
        self.blocking(bytes, move || call(&path)).await.map(Some)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        bytes: u64,
        call: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let failed = |error: std::io::Error| object_store::Error::Generic { store: DIRECTORY, source: error.into() };
        self.within(bytes, async { joined(tokio::task::spawn_blocking(call).await).await.map_err(failed) }).await
    }

    pub(crate) fn check_writable(&self, action: &'static str, key: &str) -> Result<(), Error> {
        if self.options.read_only { Err(Error::ReadOnly { action, object: key.to_owned() }) } else { Ok(()) }
    }

    async fn head(&self, key: &str) -> Result<Option<u64>, Failure> {
        Ok(found(self.within(0, self.client.head(&Path::from(key))).await)?.map(|object| object.size))
    }

    async fn fetch(&self, key: &str, range: Option<GetRange>) -> Result<Option<Bytes>, Failure> {
        let (path, options) = (Path::from(key), GetOptions { range, ..GetOptions::default() });
        let Some(answer) = found(self.within(0, self.client.get_opts(&path, options)).await)? else { return Ok(None) };
        let length = answer.range.end - answer.range.start;
        if length > OBJECT_BYTES_MAX {
            return Err(Failure::TooLarge(length));
        }
        let content = self.within(length, answer.bytes()).await?;
        self.pace_download(key, length).await;
        Ok(Some(content))
    }

    pub(crate) async fn within<T>(
        &self,
        bytes: u64,
        call: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Failure> {
        let limit = self.options.answer_within + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        Ok(timeout(limit, call).await.map_err(|_| Failure::TimedOut(limit))??)
    }

    pub(crate) async fn repeat<T, F>(
        &self,
        action: &'static str,
        object: &str,
        attempt: impl Fn() -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let (until, mut pause) = (Instant::now() + self.options.repeat_for, PAUSE_MIN);
        loop {
            let (may_pass, error) = match attempt().await {
                Ok(answer) => return Ok(answer),
                Err(failure) => (failure.may_pass(), failure.into_error(action, object)),
            };
            if !may_pass || Instant::now() + pause > until {
                return Err(error);
            }
            if pause >= PAUSE_MAX {
                tracing::warn!("{error}; trying again");
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

impl Store for Objects {
    type Error = Error;

    async fn create(&self, key: &str, content: Bytes) -> Result<Created, Error> {
        self.check_writable("create", key)?;
        let attempt = || async {
            self.upload.wait(content.len() as u64).await;
            self.check_mounted().await?;
            let created = self.create_once(key, &content).await?;
            self.check_mounted().await?;
            Ok(created)
        };
        self.repeat("create", key, attempt).await
    }

    async fn get(&self, key: &str) -> Result<Option<Bytes>, Error> {
        self.read(key, || self.fetch(key, None)).await
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.check_writable("delete", key)?;
        let path = Path::from(key);
        let attempt = || async {
            self.check_mounted().await?;
            found(self.within(0, self.client.delete(&path)).await).map(drop)
        };
        self.repeat("delete", key, attempt).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<Listed>, Error> {
        Ok(self
            .files(directory)
            .await?
            .into_iter()
            .map(|directory::Found { name, bytes, .. }| Listed { name, bytes })
            .collect())
    }

    fn random(&self) -> u64 {
        u64::from_le_bytes(holdfast_encryption_cipher::seal::random())
    }
}
