//! Undoes the deletions and overwrites in a bucket with versions, as after an attack on a store with Object Lock.

use std::collections::BTreeMap;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_backup_repository::{Store as _, is_data, is_deletion, is_sweep};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStoreExt as _};

use super::REQUESTS_MAX;
use super::keys::REMOVED_KEYS;
use crate::location::Client;
use crate::lock::{Locker, Version};
use crate::objects::{FORMAT, Objects};
use crate::{Error, Location, Options};

/// What brings one object back.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Hide,
    /// These delete markers are all that lies above the right version.
    RemoveMarkers(Vec<String>),
    WriteAgain(String),
}

/// Brings back what was deleted or overwritten since that time. Backups that were made later stay. Needs no key, because
/// the objects of the keys may be gone. Returns the number of objects that were changed.
pub async fn rewind(location: &Location, options: Options, unix_ms: u64) -> Result<usize, Error> {
    let client = &location.connect(&options)?;
    let no_versions =
        || Error::Location { location: location.to_string(), why: "only S3 keeps former versions".into() };
    let (objects, locker) = (&client.objects_with(options), client.locker.as_ref().ok_or_else(no_versions)?);
    objects.check_writable("rewind", "any object")?;
    let mut histories: BTreeMap<String, Vec<Version>> = BTreeMap::new();
    let mut marker = None;
    loop {
        let list = || objects.within(0, locker.versions(marker.as_ref()));
        let (versions, next) = objects.repeat("list", "the versions", list).await?;
        versions.into_iter().for_each(|version| histories.entry(version.key.clone()).or_default().push(version));
        marker = next;
        if marker.is_none() {
            break;
        }
    }
    if !histories.contains_key(FORMAT) {
        return Err(Error::NoStore { location: location.to_string() });
    }
    if histories.values().flatten().all(|version| matches!(version.id.as_str(), "" | "null")) {
        let why = "the bucket keeps no former versions, so nothing can be brought back".into();
        return Err(Error::Location { location: location.to_string(), why });
    }
    let steps = histories.into_iter().filter_map(|(key, history)| Some((plan(&key, history, unix_ms)?, key)));
    let steps = stream::iter(steps).map(|(step, key)| async move { take(client, objects, locker, &key, step).await });
    steps.buffer_unordered(REQUESTS_MAX).try_fold(0, |count, ()| async move { Ok(count + 1) }).await
}

fn plan(key: &str, mut history: Vec<Version>, unix_ms: u64) -> Option<Step> {
    // Servers list the newest first, and their times may be equal.
    history.sort_by_key(|version| (!version.is_latest, std::cmp::Reverse(version.unix_ms)));
    // In versitygw, a delete marker and the version that it hides have each other's time.
    let mut times: Vec<u64> = history.iter().map(|version| version.unix_ms).collect();
    times.sort_unstable();
    history.iter_mut().rev().zip(times).for_each(|(version, time)| version.unix_ms = time);
    let then = history.iter().position(|version| version.unix_ms <= unix_ms);
    if is_deletion(key) || key.starts_with(REMOVED_KEYS) {
        if then.is_none_or(|then| history[then].is_marker) {
            return (!history[0].is_marker).then_some(Step::Hide);
        }
        // The notice of a sweep that has ended would only condemn packs again.
        if is_sweep(key) {
            return None;
        }
    } else if !is_data(key) && key != FORMAT {
        return None;
    }
    // Holdfast overwrites nothing, so the first version of a later object is the right one.
    let right = then.or_else(|| history.iter().rposition(|version| !version.is_marker))?;
    let above = &history[..right];
    if above.is_empty() || history[right].is_marker || !history[0].is_marker && history[0].tag == history[right].tag {
        None
    } else if above.iter().all(|version| version.is_marker) {
        Some(Step::RemoveMarkers(above.iter().map(|marker| marker.id.clone()).collect()))
    } else {
        Some(Step::WriteAgain(history[right].id.clone()))
    }
}

async fn take(client: &Client, objects: &Objects, locker: &Locker, key: &str, step: Step) -> Result<(), Error> {
    match step {
        Step::Hide => objects.delete(key).await,
        Step::RemoveMarkers(markers) => {
            for marker in &markers {
                objects.repeat("restore", key, || objects.within(0, locker.delete_version(key, marker))).await?;
            }
            Ok(())
        }
        Step::WriteAgain(version) => {
            let attempt = || async {
                let (path, options) = (Path::from(key), GetOptions::default().with_version(Some(version.clone())));
                let former = objects.within(0, client.objects.get_opts(&path, options)).await?;
                let bytes = former.meta.size;
                let content = objects.within(bytes, former.bytes()).await?;
                objects.within(bytes, client.objects.put(&path, content.into())).await.map(drop)
            };
            objects.repeat("restore", key, attempt).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each version is its time, oldest first; a negative one is a delete marker. The store is brought back to 5.
    fn step(key: &str, times: &[i64]) -> Option<Step> {
        let version = |time: &i64| Version {
            key: key.into(),
            id: time.to_string(),
            tag: time.to_string(),
            unix_ms: time.unsigned_abs(),
            is_marker: *time < 0,
            is_latest: Some(time) == times.last(),
        };
        plan(key, times.iter().map(version).collect(), 5)
    }

    #[test]
    fn later_deletions_and_overwrites_are_undone_and_all_else_stays() {
        assert_eq!(step("l/1/p/a", &[1, -6, -7]), Some(Step::RemoveMarkers(vec!["-7".into(), "-6".into()])));
        assert_eq!(step("l/1/b/a", &[6, -1]), Some(Step::RemoveMarkers(vec!["-1".into()])));
        assert_eq!(step("keys/a", &[1, 6, -7]), Some(Step::WriteAgain("1".into())));
        assert_eq!(step("l/1/b/a", &[6, 7]), Some(Step::WriteAgain("6".into())));
        assert_eq!(step("l/1/x/a", &[6]), Some(Step::Hide));
        assert_eq!(step("l/1/s/a", &[1, -6]), None);
        for (key, times) in [("l/1/p/a", &[1, -2][..]), ("l/1/p/a", &[6]), ("l/1/x/a", &[1]), ("other", &[1, -6])] {
            assert_eq!(step(key, times), None, "{key} {times:?}");
        }
    }
}
