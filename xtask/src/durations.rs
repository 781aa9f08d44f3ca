//! How long each step took when it last ran on this host, so that a person knows what to expect.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Nobody waits for a shorter step. Nor does it replace the record: it had nothing to do.
const NOTED_FROM: Duration = Duration::from_secs(5);

pub struct Durations(PathBuf);

impl Durations {
    pub fn of(cache: &Path) -> Durations {
        Durations(cache.join("durations.json"))
    }

    pub fn last_seconds(&self, title: &str) -> Option<u64> {
        self.read().get(key(title)).copied()
    }

    /// A record that cannot be written is only missing next time.
    pub fn note(&self, title: &str, took: Duration) {
        if took >= NOTED_FROM {
            let mut all = self.read();
            all.insert(key(title).to_owned(), took.as_secs());
            let _ = fs::write(&self.0, serde_json::to_vec_pretty(&all).expect("a map with textual keys"));
        }
    }

    fn read(&self) -> BTreeMap<String, u64> {
        fs::read(&self.0).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }
}

/// The tag of an image differs from run to run.
fn key(title: &str) -> &str {
    title.split(':').next().unwrap_or(title)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_wait_is_known_for_another_tag() {
        let cache = tempfile::tempdir().unwrap();
        let durations = Durations::of(cache.path());
        assert_eq!(durations.last_seconds("image holdfast:a"), None);
        durations.note("image holdfast:a", Duration::from_secs(70));
        durations.note("image holdfast:b", Duration::from_secs(1));
        assert_eq!(Durations::of(cache.path()).last_seconds("image holdfast:c"), Some(70));
    }
}
