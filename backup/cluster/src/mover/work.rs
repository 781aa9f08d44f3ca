//! [`Worker`]: opens the store, and makes one attempt of a job.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::Context as _;
use holdfast_attach_peers::{IdentityPaths, PeersConfig};
use holdfast_backup_format::Manifest;
use holdfast_backup_mover::{BackupStore, Error, OnDamage, Target};
use holdfast_backup_repository::BackupId;
use holdfast_reasons::Reason;
use holdfast_wire_api::cluster_client::{Client, CredentialsError, tls_from_files};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::run_job_request::Work;
use holdfast_wire_transport::TlsConfigs;
use holdfast_wire_transport::pki::Identity;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

use super::check::Checks;
use super::config::Config;
use super::convert::{Failure, parse};
use super::metrics::Metrics;
use super::transfer::Transfer;
use crate::destination::Destination;
use crate::process::unix_ms;

/// Backups at the same time, and restores besides them: a restore does not wait for a long backup.
const JOBS_MAX: usize = 2;
/// Members of mirrors whose changes are copied at the same time. Whole members take hours, and have turns of their own, so that
/// no point and no takeover waits for them.
const MIRROR_JOBS_MAX: usize = 4;

pub struct Worker {
    pub metrics: Arc<Metrics>,
    config: Config,
    store: Mutex<Option<Arc<BackupStore>>>,
    /// The server has shown that it creates objects atomically.
    is_atomic: AtomicBool,
    backups: Semaphore,
    restores: Semaphore,
    /// Restore tests, for which no restore waits.
    tests: Semaphore,
    mirrors: Semaphore,
    whole_members: Semaphore,
    rollbacks: Semaphore,
    pub checks: Checks,
}

/// The target of a restore that only reads.
struct Nowhere;

impl Worker {
    pub fn new(config: Config) -> Worker {
        Worker {
            metrics: Arc::default(),
            config,
            store: Mutex::default(),
            is_atomic: AtomicBool::new(false),
            backups: Semaphore::new(JOBS_MAX),
            restores: Semaphore::new(JOBS_MAX),
            tests: Semaphore::new(1),
            mirrors: Semaphore::new(MIRROR_JOBS_MAX),
            whole_members: Semaphore::new(MIRROR_JOBS_MAX),
            rollbacks: Semaphore::new(JOBS_MAX),
            checks: Checks::default(),
        }
    }

    /// From the present files, which Kubernetes replaces before the certificates expire.
    pub fn tls(&self) -> Result<TlsConfigs, CredentialsError> {
        let pki = &self.config.pki;
        tls_from_files(&pki.join("tls.pem"), &pki.join("tls.key"), &pki.join("ca.pem"))
    }

    /// Returns the store, once its location has answered that it still is the expected one. `None`: any, or a new one.
    pub async fn store(&self, expected: Option<&str>) -> Result<Arc<BackupStore>, Failure> {
        let mut opened = self.store.lock().await;
        let store = match opened.clone().filter(|store| expected == Some(&store.id().to_string())) {
            Some(store) => store,
            None => {
                let store = self.open(expected).await?;
                self.is_atomic.store(false, Ordering::Relaxed);
                if expected.is_none_or(|expected| expected == store.id().to_string()) {
                    match self.check_atomic(&store).await {
                        // The check needs space, and a full store must still be restored from and emptied.
                        Ok(()) | Err(Error::Full { .. }) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
                Arc::clone(opened.insert(Arc::new(store)))
            }
        };
        drop(opened);
        store.check_identity(expected.unwrap_or(&store.id().to_string())).await?;
        Ok(store)
    }

    /// As [`Worker::store`], and checks that a new process could open the store too.
    pub async fn store_with_key(&self, expected: Option<&str>) -> Result<Arc<BackupStore>, Failure> {
        let store = self.store(expected).await?;
        self.checks.note(store.check_own_key().await?);
        Ok(store)
    }

    /// Must succeed before a backup or a record of a mirror is written.
    pub async fn check_atomic(&self, store: &BackupStore) -> Result<(), Error> {
        if !self.is_atomic.load(Ordering::Relaxed) {
            store.check_atomic().await?;
            self.is_atomic.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn open(&self, expected: Option<&str>) -> Result<BackupStore, Error> {
        let Config { location, key, former_keys, options, .. } = &self.config;
        let opened = match expected.is_none() && !options.read_only {
            true => BackupStore::create(location, key, *options).await.map(|(store, _)| store),
            false => BackupStore::open(location, key, *options).await,
        };
        let Err(Error::WrongKey { keys, .. }) = &opened else { return opened };
        let Some(former) = former_keys.iter().find(|former| keys.contains(&former.name())) else { return opened };
        let store = BackupStore::open(location, former, *options).await?;
        if expected.is_some_and(|id| id != store.id().to_string()) || store.is_key_removed(&key.name()).await? {
            return opened;
        }
        store.add_key(key).await?;
        tracing::info!(key = key.name(), "added the new key to the store");
        BackupStore::open(location, key, *options).await
    }

    /// `is_running`: whether a backup is a job of this mover.
    pub async fn attempt(
        &self,
        request: v1::RunJobRequest,
        done_bytes: &Arc<AtomicU64>,
        is_running: impl Fn(BackupId) -> bool + Sync,
    ) -> Result<v1::RunJobResponse, Failure> {
        let work = request.work.ok_or_else(|| Failure::invalid("the job has no work"))?;
        let _turn = self.wait_for_turn(&work).await;
        if let Work::Converge(job) = &work
            && job.backup_id.is_empty()
        {
            return self.converge(None, job.clone(), done_bytes).await;
        }
        let store = self.store_with_key(Some(&request.store_id)).await?;
        match work {
            Work::Converge(job) => self.converge(Some(&store), job, done_bytes).await,
            Work::Backup(job) => self.back_up(&store, job, done_bytes).await,
            Work::Restore(job) => self.restore(&store, &job, done_bytes).await,
            Work::Check(job) => self.checks.run(&store, job, self.config.options.read_only, is_running).await,
        }
    }

    async fn wait_for_turn(&self, work: &Work) -> Option<SemaphorePermit<'_>> {
        let of_mirror = |has_base| if has_base { &self.mirrors } else { &self.whole_members };
        let turns = match work {
            // A forced promotion must not wait for jobs that wait for the store.
            Work::Converge(job) if job.backup_id.is_empty() => &self.rollbacks,
            Work::Converge(job) => of_mirror(job.base.is_some()),
            Work::Backup(v1::BackupJob { mirror: Some(parent), .. }) => of_mirror(!parent.snapshot_id.is_empty()),
            Work::Backup(_) => &self.backups,
            Work::Restore(job) if job.read_back || job.target.is_none() => &self.tests,
            Work::Restore(_) => &self.restores,
            Work::Check(_) => return None,
        };
        turns.acquire().await.ok()
    }

    async fn back_up(
        &self,
        store: &Arc<BackupStore>,
        job: v1::BackupJob,
        done_bytes: &Arc<AtomicU64>,
    ) -> Result<v1::RunJobResponse, Failure> {
        self.check_atomic(store).await?;
        let described = job.backup.clone().unwrap_or_default();
        let is_locked = job.mirror.is_none();
        let (manifest, copied) = self.transfer(done_bytes)?.back_up(store, job).await?;
        self.metrics.read_bytes.fetch_add(copied.read_bytes, Ordering::Relaxed);
        self.metrics.sent_bytes.fetch_add(copied.sent_bytes, Ordering::Relaxed);
        self.metrics.unlisted_changes.fetch_add(copied.found_unlisted_change.into(), Ordering::Relaxed);
        if is_locked {
            let locked = store.lock(parse(&described.line)?, Some(parse(&described.backup_id)?), unix_ms()).await?;
            self.checks.note(locked.warning());
        }
        Ok(v1::RunJobResponse {
            read_bytes: copied.read_bytes,
            sent_bytes: copied.sent_bytes,
            ..done(store, &manifest)
        })
    }

    async fn restore(
        &self,
        store: &Arc<BackupStore>,
        job: &v1::RestoreJob,
        done_bytes: &AtomicU64,
    ) -> Result<v1::RunJobResponse, Failure> {
        let line = parse(&job.line)?;
        let manifest = store.manifest(line, parse(&job.backup_id)?).await?;
        done_bytes.fetch_max(job.offset, Ordering::Relaxed);
        let restored = match &job.target {
            None => {
                holdfast_backup_mover::restore(store, line, &manifest, Arc::new(Nowhere), OnDamage::Fail, done_bytes)
                    .await?
            }
            Some(grant) => {
                let volume = Destination::resume(self.peers("agent")?, grant).await;
                let volume = volume.map_err(|error| Failure::new(Reason::RestoreFailed, error))?;
                let restored =
                    holdfast_backup_mover::restore(store, line, &manifest, volume.target(), OnDamage::Fail, done_bytes)
                        .await?;
                if job.read_back {
                    holdfast_backup_mover::compare(store, line, &manifest, volume.reader()).await?;
                }
                restored
            }
        };
        self.metrics.restored_bytes.fetch_add(restored.written_bytes, Ordering::Relaxed);
        Ok(done(store, &manifest))
    }

    async fn converge(
        &self,
        store: Option<&Arc<BackupStore>>,
        job: v1::ConvergeJob,
        done_bytes: &Arc<AtomicU64>,
    ) -> Result<v1::RunJobResponse, Failure> {
        let read_bytes = self.transfer(done_bytes)?.converge(store, self.peers("mirror")?, job).await?;
        self.metrics.restored_bytes.fetch_add(read_bytes, Ordering::Relaxed);
        Ok(v1::RunJobResponse { done: true, read_bytes, ..v1::RunJobResponse::default() })
    }

    fn transfer(&self, done_bytes: &Arc<AtomicU64>) -> Result<Transfer, Failure> {
        let client = Client::new(Vec::new(), self.tls().map_err(|error| Failure::new(Reason::MoverNotReady, error))?);
        Ok(Transfer { client, read_limit: self.config.read_limit, done_bytes: Arc::clone(done_bytes) })
    }

    /// For sessions as the holder that the certificate with this name is issued to.
    fn peers(&self, name: &str) -> Result<PeersConfig, Failure> {
        let file = |extension| self.config.pki.join(name).with_extension(extension);
        let identity =
            IdentityPaths { certificate: file("pem"), key: file("key"), roots: self.config.pki.join("ca.pem") };
        let holder = || {
            let holder = Identity::load(&identity.certificate, &identity.key)?.bearer().holder.clone();
            holder.map(|holder| holder.to_string()).with_context(|| format!("{name}.pem names no holder"))
        };
        let holder = holder().map_err(|error| Failure::new(Reason::RestoreFailed, error))?;
        Ok(PeersConfig { holder, identity, cluster: None, sockets: None })
    }
}

impl Target for Nowhere {
    fn write(&self, _: u64, _: &[u8]) -> std::io::Result<()> {
        Ok(())
    }
}

fn done(store: &BackupStore, manifest: &Manifest) -> v1::RunJobResponse {
    let done_bytes = manifest.summary.size_bytes;
    let root_hash = store.root_hash(manifest);
    v1::RunJobResponse { done: true, done_bytes, root_hash, ..v1::RunJobResponse::default() }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::time::Duration;

    use holdfast_backup_mover::{Location, Options};
    use holdfast_encryption_cipher::UserKey;
    use holdfast_types::id::VolumeId;

    use super::*;

    fn worker(directory: &Path, key: &UserKey, former_keys: Vec<UserKey>) -> Worker {
        Worker::new(Config {
            listen: ([127, 0, 0, 1], 0).into(),
            http: None,
            pki: directory.join("pki"),
            location: Location::Directory(directory.into()),
            key: key.clone(),
            former_keys,
            options: Options::default(),
            read_limit: None,
        })
    }

    /// Creates the store, and returns its identifier.
    async fn create(worker: &Worker) -> String {
        worker.store(None).await.unwrap().id().to_string()
    }

    async fn attempt(worker: &Worker, store_id: &str, work: Work) -> Result<v1::RunJobResponse, Failure> {
        let request = v1::RunJobRequest { store_id: store_id.into(), name: "job".into(), work: Some(work) };
        let done_bytes = Arc::new(AtomicU64::new(0));
        let attempt = worker.attempt(request, &done_bytes, |_| false);
        tokio::time::timeout(Duration::from_secs(60), attempt).await.expect("the job gets its turn")
    }

    #[tokio::test]
    async fn any_job_writes_lost_objects_of_the_key_again_and_reports_that() {
        let (directory, key) = (tempfile::tempdir().unwrap(), UserKey::generate());
        let running = worker(directory.path(), &key, Vec::new());
        let id = create(&running).await;
        for copies in ["keys", "spare-keys"] {
            fs::remove_file(directory.path().join(copies).join(key.name())).unwrap();
        }
        attempt(&running, &id, Work::Restore(v1::RestoreJob::default())).await.unwrap_err();
        assert!(running.checks.warning().unwrap().contains("was lost, and is written again"));
        worker(directory.path(), &key, Vec::new()).store(Some(&id)).await.unwrap();
    }

    #[tokio::test]
    async fn a_new_key_is_added_to_a_store_that_only_a_former_key_opens() {
        let (directory, old, new) = (tempfile::tempdir().unwrap(), UserKey::generate(), UserKey::generate());
        let id = create(&worker(directory.path(), &old, Vec::new())).await;
        assert!(worker(directory.path(), &new, Vec::new()).store(Some(&id)).await.is_err());
        worker(directory.path(), &new, vec![old]).store(Some(&id)).await.unwrap();
        worker(directory.path(), &new, Vec::new()).store(Some(&id)).await.unwrap();
    }

    #[tokio::test]
    async fn restores_and_restore_tests_do_not_wait_for_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let worker = worker(directory.path(), &UserKey::generate(), Vec::new());
        let id = create(&worker).await;
        for (busy, read_back) in [(&worker.tests, false), (&worker.restores, true)] {
            let _turns = busy.acquire_many(busy.available_permits() as u32).await.unwrap();
            // A job without a line fails as soon as it runs.
            let job = v1::RestoreJob { target: Some(v1::VolumeGrant::default()), read_back, ..Default::default() };
            assert_eq!(attempt(&worker, &id, Work::Restore(job)).await.unwrap_err().reason, Reason::InvalidArgument);
        }
    }

    #[tokio::test]
    async fn the_changes_of_a_mirror_do_not_wait_for_copies_of_whole_members() {
        let directory = tempfile::tempdir().unwrap();
        let worker = worker(directory.path(), &UserKey::generate(), Vec::new());
        let download = |base| Work::Converge(v1::ConvergeJob { backup_id: "point".into(), base, ..Default::default() });
        let try_turn = async |work| tokio::time::timeout(std::time::Duration::ZERO, worker.wait_for_turn(&work)).await;
        let mut turns = Vec::new();
        while let Ok(turn) = try_turn(download(None)).await {
            turns.push(turn.unwrap());
        }
        assert_eq!(turns.len(), MIRROR_JOBS_MAX);
        assert!(try_turn(download(Some(v1::Snapshot::default()))).await.is_ok());
    }

    #[tokio::test]
    async fn a_line_that_cannot_be_listed_is_reported_and_does_not_end_the_check() {
        let directory = tempfile::tempdir().unwrap();
        let worker = worker(directory.path(), &UserKey::generate(), Vec::new());
        let id = create(&worker).await;
        let line = directory.path().join(format!("l/{}", VolumeId::from_bytes([1; 16]).unwrap()));
        fs::create_dir_all(&line).unwrap();
        // A file is in place of the directory of the manifests.
        fs::write(line.join("b"), "").unwrap();
        let job = v1::CheckJob { read_data: true, parts: 1, part: 0 };
        let answer = attempt(&worker, &id, Work::Check(job)).await.unwrap();
        assert!(answer.done && answer.failure.is_some(), "{answer:?}");
    }
}
