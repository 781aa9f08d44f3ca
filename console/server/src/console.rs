//! [`Console`]: what the collector and the handlers of requests have in common.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_views::{Reason, Snapshot};
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_api::v1;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::action::{Action, Refusal};
use crate::inventory::{Claim, Inventory};
use crate::platform::{Connection, Notes, Platform};
use crate::state::{Job, State};
use crate::viewer::{Denial, Viewer};

/// A page that is open asks again within five seconds.
const VIEWED_FOR: Duration = Duration::from_secs(15);
/// For a call to the platform on behalf of a page.
pub const PLATFORM_WITHIN: Duration = Duration::from_secs(10);
/// A page is shown without the details of its volume rather than later than this.
const DETAIL_WITHIN: Duration = Duration::from_millis(2500);
/// Details are used again for this long, or for twice as long as it took to read them.
const DETAIL_AGE_MIN: Duration = Duration::from_millis(300);
const JOBS_RUNNING_MAX: usize = 16;
const JOBS_MAX: usize = 64;

pub struct Console {
    pub platform: Arc<dyn Platform>,
    /// A borrow of these is never kept across a wait.
    pub state: watch::Sender<State>,
    pub inventory: watch::Receiver<Inventory>,
    pub connection: watch::Sender<Option<Arc<Connection>>>,
    viewed_at: watch::Sender<Option<Instant>>,
    details: Mutex<Details>,
}

/// By session and volume, each with the end of its use.
type Details = BTreeMap<(String, String), (Instant, Arc<Detail>)>;

/// What is read of a volume only while its page is open.
#[derive(Debug)]
pub struct Detail {
    /// Its snapshots and what `explain volume` reports, or why those are not known.
    pub read: Result<(Vec<Snapshot>, Vec<Reason>), String>,
    pub notes: Notes,
}

impl Detail {
    pub fn snapshots(&self) -> &[Snapshot] {
        self.read.as_ref().map_or(&[], |(snapshots, _)| snapshots)
    }

    /// The name by which people know a snapshot.
    pub fn snapshot_title<'a>(&'a self, name: &'a str) -> &'a str {
        self.notes.snapshot_names.get(name).map_or(name, String::as_str)
    }
}

impl Console {
    pub fn new(platform: Arc<dyn Platform>) -> Console {
        Console {
            inventory: platform.inventory(),
            platform,
            state: watch::Sender::default(),
            connection: watch::Sender::default(),
            viewed_at: watch::Sender::default(),
            details: Mutex::default(),
        }
    }

    pub fn is_viewed(&self) -> bool {
        is_recent(&self.viewed_at.borrow())
    }

    pub async fn until_viewed(&self) {
        drop(self.viewed_at.subscribe().wait_for(is_recent).await);
    }

    /// Returns whether no page was open before.
    pub fn on_view(&self) -> bool {
        !is_recent(&self.viewed_at.send_replace(Some(Instant::now())))
    }

    /// Waits for the first connection.
    pub async fn connection(&self) -> Arc<Connection> {
        let mut connection = self.connection.subscribe();
        let present = connection.wait_for(Option::is_some).await.ok().and_then(|present| present.clone());
        present.expect("the console has the sender")
    }

    pub async fn client(&self) -> Client {
        self.connection().await.client.clone()
    }

    pub async fn viewer(&self, session: &str) -> Result<Viewer, Denial> {
        let mut namespaces: BTreeSet<String> =
            self.inventory.borrow().namespaces().into_iter().map(Into::into).collect();
        for service in self.state.borrow().services.values().flatten() {
            namespaces.extend(service.buckets.iter().filter_map(|bucket| bucket.namespace.clone()));
        }
        let viewer = timeout(PLATFORM_WITHIN, self.platform.viewer(session, namespaces)).await;
        viewer.unwrap_or_else(|_| Err(Denial::Unchecked("the API server did not answer within ten seconds".into())))
    }

    /// The caller has checked that the viewer may see the volume.
    pub async fn detail(&self, viewer: &Viewer, volume_id: &str, claim: Option<&Claim>) -> Arc<Detail> {
        let (key, began) = ((viewer.session.clone(), volume_id.to_owned()), Instant::now());
        let details = || self.details.lock();
        details().retain(|_, (until, _)| began < *until);
        if let Some((_, detail)) = details().get(&key) {
            return Arc::clone(detail);
        }
        let is_in_doubt = self.state.borrow().doubt(began).is_some();
        let read = async {
            let limit = if is_in_doubt { DETAIL_AGE_MIN } else { DETAIL_WITHIN };
            let read = timeout(limit, self.read_volume(volume_id)).await;
            read.unwrap_or_else(|_| Err("the cluster did not answer in time".to_owned()))
        };
        let notes = async { timeout(DETAIL_WITHIN, self.platform.notes(viewer, claim?)).await.ok() };
        let (read, notes) = tokio::join!(read, notes);
        let detail = Arc::new(Detail { read, notes: notes.unwrap_or_default() });
        details().insert(key, (Instant::now() + DETAIL_AGE_MIN.max(2 * began.elapsed()), Arc::clone(&detail)));
        detail
    }

    /// Starts an action, which goes on if the browser leaves. Returns the number of its job, and the way to its result.
    pub fn start(
        self: &Arc<Self>,
        viewer: Viewer,
        action: Action,
        title: String,
    ) -> Result<(u64, oneshot::Receiver<Result<String, Refusal>>), Refusal> {
        let number =
            self.add_job(Job { number: 0, user: viewer.user.clone(), title, progress: String::new(), result: None })?;
        let (console, (sender, receiver)) = (Arc::clone(self), oneshot::channel());
        tokio::spawn(async move {
            let progress = |text| console.change_job(number, |job| job.progress = text);
            let result = console.platform.execute(&viewer, &action, &progress).await;
            tracing::info!(user = viewer.user, ?action, ?result, "an action has ended");
            console.details.lock().clear();
            console.change_job(number, |job| job.result = Some(result.clone().map_err(|refusal| refusal.message)));
            // The request may have ended.
            let _ = sender.send(result);
        });
        Ok((number, receiver))
    }

    fn add_job(&self, job: Job) -> Result<u64, Refusal> {
        let mut added =
            Err(Refusal::new(format!("{JOBS_RUNNING_MAX} actions are running; try again when one has ended")));
        self.state.send_modify(|State { jobs, .. }| {
            if jobs.iter().filter(|job| job.result.is_none()).count() < JOBS_RUNNING_MAX {
                let number = jobs.back().map_or(1, |last| last.number + 1);
                if let Some(oldest) =
                    jobs.iter().position(|job| job.result.is_some()).filter(|_| jobs.len() >= JOBS_MAX)
                {
                    jobs.remove(oldest);
                }
                jobs.push_back(Job { number, ..job });
                added = Ok(number);
            }
        });
        added
    }

    fn change_job(&self, number: u64, change: impl FnOnce(&mut Job)) {
        self.state.send_modify(|state| {
            if let Some(job) = state.jobs.iter_mut().find(|job| job.number == number) {
                change(job);
            }
        });
    }

    async fn read_volume(&self, id: &str) -> Result<(Vec<Snapshot>, Vec<Reason>), String> {
        let client = self.client().await;
        let volume =
            client.call(|mut it| async move { it.get_volume(v1::GetVolumeRequest { volume: id.into() }).await });
        let request = &v1::ExplainRequest { kind: v1::SubjectKind::Volume.into(), name: id.into() };
        let explained = client.call(|mut it| async move { it.explain(request.clone()).await });
        let (volume, explained) = tokio::try_join!(volume, explained).map_err(|error| error.to_string())?;
        let snapshots = volume.volume.unwrap_or_default().snapshots.iter().map(Into::into).collect();
        Ok((snapshots, explained.reasons.iter().map(Into::into).collect()))
    }
}

fn is_recent(viewed_at: &Option<Instant>) -> bool {
    viewed_at.is_some_and(|at| at.elapsed() < VIEWED_FOR)
}
