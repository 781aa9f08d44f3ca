//! `holdfast mirror …`. A command changes the [`Spec`] of the mirror, and then brings the cluster as close to it as it can.

mod platform;
mod printing;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use holdfast_backup_cluster::{mover, yield_to_volumes};
use holdfast_backup_mirror::{Dissolved, Intent, MEMBERS_MAX, Site as _, Standing};
use holdfast_backup_mover::{BackupStore, Error};
use holdfast_backup_site::ClusterSite;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::v1;
use serde_json::json;

use self::platform::{OpenedStore, Standalone};
use self::printing::Outcome;
use crate::args::{BackupOptions, ClusterOptions, Mirror, MirrorVerb, NamedMirror};
use crate::client::{self, Cluster, block_on_two_threads};
use crate::mirror_spec::{Spec, SpecFile};
use crate::named::Named;
use crate::output::{print_error, print_result};
use crate::{show, volume};

/// How often `sync --every` reads the journal at least. A former primary is fenced within this time.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A command on one mirror.
struct Command<'a> {
    cluster: &'a Cluster,
    store: &'a BackupOptions,
    mirror: &'a NamedMirror,
    file: SpecFile,
}

pub fn run(cluster: ClusterOptions, Mirror { store, verb }: Mirror) -> Result<()> {
    let cluster = &client::open(cluster)?;
    let (_, dir) =
        cluster.home().context("on Kubernetes, create a VolumeMirror; see: kubectl explain volumemirror.spec")?;
    if matches!(verb, MirrorVerb::Sync { .. } | MirrorVerb::Create { .. }) {
        yield_to_volumes();
    }
    let on = |mirror| Command { cluster, store: &store, mirror, file: SpecFile::of(dir, &mirror.name) };
    block_on_two_threads(async {
        match &verb {
            MirrorVerb::List(format) => printing::list(&SpecFile::all(dir)?, *format),
            MirrorVerb::Create { mirror, volumes, standby } => on(mirror).create(volumes, *standby).await,
            MirrorVerb::Sync { mirror, every: None } => on(mirror).change(|_| {}).await,
            MirrorVerb::Sync { mirror, every: Some(seconds) } => on(mirror).repeat(Duration::from_secs(*seconds)).await,
            MirrorVerb::Status(mirror) => on(mirror).status().await,
            MirrorVerb::Set { mirror, volumes } => on(mirror).set(volumes).await,
            MirrorVerb::Demote(mirror) => on(mirror).change(|spec| spec.set_role(false, None, None)).await,
            MirrorVerb::Promote { mirror, take_over_after } => on(mirror).promote(*take_over_after).await,
            MirrorVerb::Resync { mirror, after } => on(mirror).resync(*after).await,
            MirrorVerb::Drill { mirror, suffix } => on(mirror).drill(suffix).await,
            MirrorVerb::Delete(mirror) => on(mirror).delete().await,
        }
    })
}

/// For `explain` and the console. It changes nothing.
pub async fn view(cluster: &Cluster, store: &BackupOptions, name: &str) -> Result<holdfast_views::Mirror> {
    let (_, dir) = cluster.home().context("on Kubernetes, run: kubectl holdfast explain mirror NAMESPACE/NAME")?;
    let mirror = &NamedMirror { name: name.to_owned(), keys: Default::default(), format: Default::default() };
    let command = Command { cluster, store, mirror, file: SpecFile::of(dir, name) };
    Ok(command.inspect().await?.view(&command.file.read()?))
}

impl Command<'_> {
    async fn create(&self, volumes: &[String], is_standby: bool) -> Result<()> {
        let (name, volumes) = (self.mirror.name.clone(), self.check_volumes(volumes).await?);
        let _lock = self.file.lock()?;
        let existing = self.file.exists().then(|| self.file.read()).transpose()?;
        ensure!(
            existing
                .as_ref()
                .is_none_or(|spec| spec.is_primary != is_standby && (is_standby || spec.volumes == volumes)),
            "the mirror {name} exists in this cluster; change it with `holdfast mirror set`, `promote` or `demote`"
        );
        let spec = Spec { name, is_primary: !is_standby, volumes, ..Spec::default() };
        self.apply(existing.clone(), existing.unwrap_or(spec)).await
    }

    async fn set(&self, volumes: &[String]) -> Result<()> {
        let volumes = self.check_volumes(volumes).await?;
        ensure!(self.file.read()?.is_primary, "a standby has the volumes of its primary; change them there");
        self.change(|spec| spec.set_volumes(volumes)).await
    }

    async fn promote(&self, take_over_after: Option<u64>) -> Result<()> {
        self.file.read()?;
        let _announcement = self.file.announce_promotion()?;
        self.change(|spec| spec.set_role(true, take_over_after, None)).await
    }

    /// Unlike a demotion, this must not hand the mirror over if the command is typed at the wrong site.
    async fn resync(&self, term: u64) -> Result<()> {
        let Outcome { report, result, .. } = self.inspect().await?;
        result?;
        let own = report.owner == Some(self.cluster_id()?);
        ensure!(!own, "this cluster is the primary; run the command in the one that has diverged");
        ensure!(report.term == Some(term), "the mirror is in term {}, not {term}", report.term.unwrap_or_default());
        self.change(|spec| spec.set_role(false, None, Some(term))).await
    }

    async fn change(&self, change: impl FnOnce(&mut Spec)) -> Result<()> {
        let _lock = self.file.lock()?;
        let before = self.file.read()?;
        let mut spec = before.clone();
        change(&mut spec);
        self.apply(Some(before), spec).await
    }

    /// A change that is refused is taken back, so that no later `sync` carries it out.
    async fn apply(&self, before: Option<Spec>, mut spec: Spec) -> Result<()> {
        let store = self.open(&spec).await?;
        match &store {
            Ok(store) => _ = spec.store_id.get_or_insert_with(|| store.id().to_string()),
            Err(failure) => ensure!(before.is_some(), "{failure} ({})", failure.reason),
        }
        let is_new_term = spec.take_over_after != before.as_ref().and_then(|before| before.take_over_after);
        self.check_term(&mut spec, &store, is_new_term).await?;
        let site = self.site(spec.clone(), store, 0)?;
        self.file.write(&spec)?;
        // A demotion makes its last point in any case, and one that is refused needs none.
        let interval = if spec.is_primary { Duration::ZERO } else { Duration::MAX };
        let outcome = self.advance(&site, spec.intent(interval)).await?;
        let may_serve = matches!(outcome.report.standing, None | Some(Standing::Primary));
        let has_no_effect = |failure: &Obstacle| match failure.reason {
            Reason::InvalidMirror
            | Reason::InvalidStore
            | Reason::MembersInUse
            | Reason::NoMembers
            | Reason::OtherPrimary => true,
            // A promotion that has failed before the takeover.
            _ if spec.is_primary => {
                before.is_some() && !outcome.is_owner && outcome.report.standing != Some(Standing::Primary)
            }
            // A demotion that has failed before the volumes were fenced.
            _ => may_serve && before.as_ref().is_some_and(|before| before.is_primary),
        };
        if outcome.result.as_ref().is_err_and(has_no_effect) {
            match before {
                Some(before) if before.is_primary => self.file.write(&before)?,
                Some(before) => self.file.write(&Spec { volumes: site.platform.spec().volumes, ..before })?,
                None => self.file.remove()?,
            }
        }
        printing::outcome(&spec, &outcome, self.mirror.format)
    }

    /// A term that has not begun would force a takeover as soon as another site begins it, so it is refused. Without the store
    /// nobody knows the term, and the volumes may be in use when it is back, so the term is lowered then.
    async fn check_term(&self, spec: &mut Spec, store: &OpenedStore, is_new: bool) -> Result<()> {
        let is_due = std::mem::take(&mut spec.is_term_unchecked) || is_new;
        let Some(named) = spec.take_over_after.filter(|_| is_due) else { return Ok(()) };
        let record = self.site(spec.clone(), store.clone(), 0)?.last_record().await.ok().flatten();
        spec.is_term_unchecked = record.is_none();
        if let Some(record) = record {
            let term = record.state.term;
            ensure!(
                named <= term || !is_new,
                "the mirror is in term {term}, not {named}; name the present term, not the next one"
            );
            spec.take_over_after = Some(named.min(term));
        }
        Ok(())
    }

    async fn repeat(&self, interval: Duration) -> Result<()> {
        let mut store = self.open(&self.file.read()?).await?;
        let mut record_number = 0;
        let mut printed = None;
        loop {
            if store.is_err() {
                store = self.open(&self.file.read()?).await?;
            }
            let lock = self.file.lock()?;
            let mut spec = self.file.read()?;
            if spec.is_term_unchecked {
                self.check_term(&mut spec, &store, false).await?;
                self.file.write(&spec)?;
            }
            let site = self.site(spec.clone(), store.clone(), record_number)?;
            // A step can be broken off anywhere, and a promotion must not wait for a store that hangs.
            let outcome = tokio::select! {
                biased;
                () = self.file.wait_for_promotion() => None,
                outcome = self.advance(&site, spec.intent(interval)) => Some(outcome?),
            };
            drop(lock);
            let Some(outcome) = outcome else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            record_number = site.record_number();
            let state = Some((outcome.report.point, outcome.result.as_ref().err().map(|failure| failure.reason)));
            if std::mem::replace(&mut printed, state) != state
                && let Err(error) = printing::outcome(&spec, &outcome, self.mirror.format)
            {
                print_error(&format!("{error:#}"));
            }
            // The primary wakes when its next point is due.
            let age = outcome.report.point.map(|point| Duration::from_millis(point.age_ms(outcome.unix_ms)));
            let until_due =
                age.filter(|_| spec.is_primary && outcome.result.is_ok()).map(|age| interval.saturating_sub(age));
            tokio::time::sleep(POLL_INTERVAL.min(interval / 2).min(until_due.unwrap_or(interval))).await;
        }
    }

    /// A resync ends once the site follows, so that it approves no later divergence.
    async fn advance(&self, site: &ClusterSite<Standalone<'_>>, intent: Intent) -> Result<Outcome> {
        let (report, result) = holdfast_backup_mirror::advance(site, intent).await;
        if result.is_ok() && intent.resync_after.is_some() {
            self.file.write(&Spec { resync_after: None, ..site.platform.spec() })?;
        }
        Ok(Outcome::of(site, report, result))
    }

    async fn status(&self) -> Result<()> {
        printing::status(&self.file.read()?, &self.inspect().await?, self.mirror.format)
    }

    async fn inspect(&self) -> Result<Outcome> {
        let spec = self.file.read()?;
        let site = self.site(spec.clone(), self.open(&spec).await?, 0)?;
        let (report, result) = holdfast_backup_mirror::inspect(&site, spec.intent(Duration::ZERO)).await;
        Ok(Outcome::of(&site, report, result))
    }

    async fn drill(&self, suffix: &str) -> Result<()> {
        let _lock = self.file.lock()?;
        let held = holdfast_backup_mirror::held_snapshots(&self.site_without_store()?).await?;
        let names: Vec<String> =
            held.iter().map(|(volume, _)| format!("{}-{}", volume.member.name, suffix.trim())).collect();
        let all = show::volumes(self.cluster, false).await?;
        for name in &names {
            holdfast_storage_node_metadata::spec::Name::new(name)?;
            ensure!(
                all.iter().all(|other| other.name != *name),
                "volume {name} exists; delete it, or give another --suffix"
            );
        }
        for ((volume, snapshot), name) in held.into_iter().zip(&names) {
            let labels = platform::service_labels(self.cluster, &volume.member, name, Some(suffix.trim())).await?;
            let (name, replicas) = (name.clone(), volume.member.replicas);
            let request =
                v1::CreateVolumeRequest { name, from_snapshot: snapshot.id, replicas, labels, ..Default::default() };
            volume::create(self.cluster, request).await?;
        }
        let message = format!("created {}; delete each clone when the drill is over", names.join(", "));
        print_result(self.mirror.format, &message, &json!({ "volumes": names }))
    }

    async fn delete(&self) -> Result<()> {
        let _lock = self.file.lock()?;
        let Dissolved { incomplete, warnings } = holdfast_backup_mirror::dissolve(&self.site_without_store()?).await?;
        self.file.remove()?;
        warnings.iter().for_each(|warning| print_error(&format!("warning: {warning}")));
        let mut message = format!("deleted the mirror {} in this cluster; its volumes stay", self.mirror.name);
        for name in &incomplete {
            message += &format!("\n{name} never got all its data; delete it after: holdfast volume fence {name}");
        }
        print_result(self.mirror.format, &message, &json!({ "deleted": self.mirror.name, "incomplete": incomplete }))
    }

    /// Returns their names, sorted.
    async fn check_volumes(&self, volumes: &[String]) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for name in volumes {
            for volume in Named::find(self.cluster, name).await?.volumes {
                volume::ensure_not_deleting(&volume)?;
                names.push(volume.name);
            }
        }
        names.sort();
        names.dedup();
        ensure!(
            names.len() <= MEMBERS_MAX,
            "a mirror has at most {MEMBERS_MAX} volumes; divide them among several mirrors"
        );
        let others = SpecFile::all(self.cluster.home()?.1)?.into_iter().filter(|other| other.name != self.mirror.name);
        for other in others {
            if let Some(name) = names.iter().find(|name| other.volumes.contains(name)) {
                bail!("volume {name} belongs to the mirror {}; a volume can have one mirror", other.name);
            }
        }
        Ok(names)
    }

    /// Fails for wrong arguments. To a forced promotion, every store that does not open is only away.
    async fn open(&self, spec: &Spec) -> Result<OpenedStore> {
        let (location, key, options) = self.store.access()?;
        match BackupStore::open(location, &key, options).await {
            Ok(store) => Ok(Ok(Arc::new(store))),
            Err(error)
                if spec.take_over_after.is_some()
                    || matches!(error, Error::Store { .. } | Error::NoStore { .. } | Error::Unmounted) =>
            {
                Ok(Err(platform::failure(mover::Failure::from(error))))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn site_without_store(&self) -> Result<ClusterSite<Standalone<'_>>> {
        self.site(self.file.read()?, Err(Obstacle::new(Reason::StoreNotReady, "this command uses no store")), 0)
    }

    fn site(&self, spec: Spec, store: OpenedStore, record_number: u64) -> Result<ClusterSite<Standalone<'_>>> {
        let (cluster, name) = (self.cluster, spec.name.clone());
        // In another store a former primary would find no takeover, and begin a second journal.
        if let (Ok(store), Some(expected)) = (&store, &spec.store_id) {
            ensure!(
                store.id().to_string() == *expected,
                "the mirror {name} uses the backup store {expected}, and this one is {}; correct --store, or to move the \
                 mirror, delete it and create it again ({})",
                store.id(),
                Reason::OtherStore
            );
        }
        let platform = Standalone::new(cluster, &self.mirror.keys, store, &self.file, spec);
        Ok(ClusterSite::new(platform, cluster.client().clone(), self.cluster_id()?, name, record_number))
    }

    fn cluster_id(&self) -> Result<String> {
        Ok(self.cluster.home()?.0.cluster.to_string())
    }
}
