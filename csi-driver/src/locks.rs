//! Allows one RPC per volume at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// Far less than the time after which a caller gives up and could send the opposite request.
const WAIT_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Names that an operation has locked. A request that gets no lock fails, and its caller tries again.
#[derive(Clone, Default)]
pub struct Locks {
    locked: Arc<Mutex<BTreeSet<String>>>,
}

/// Releases the lock when it is dropped.
pub struct Guard {
    locked: Arc<Mutex<BTreeSet<String>>>,
    name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("another operation on {0} is in progress")]
pub struct Locked(pub String);

impl Locks {
    /// Waits for a short time. The pods and nodes of a shared volume come at once, and Kubernetes doubles its pause after each
    /// refusal.
    pub async fn lock_soon(&self, name: &str) -> Result<Guard, Locked> {
        let until = Instant::now() + WAIT_MAX;
        loop {
            match self.lock(name) {
                Err(_) if Instant::now() < until => sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }

    pub fn lock(&self, name: &str) -> Result<Guard, Locked> {
        let mut locked = self.locked.lock();
        if !locked.insert(name.to_owned()) {
            return Err(Locked(name.to_owned()));
        }
        Ok(Guard { locked: self.locked.clone(), name: name.to_owned() })
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.locked.lock().remove(&self.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_locked_once_until_its_guard_is_dropped() {
        let locks = Locks::default();
        let guard = locks.lock("a").unwrap();
        assert!(locks.lock("b").is_ok());
        assert_eq!(locks.clone().lock("a").err(), Some(Locked("a".into())));
        drop(guard);
        assert!(locks.lock("a").is_ok());
    }

    #[tokio::test]
    async fn a_request_waits_for_a_short_operation_but_not_for_a_long_one() {
        let locks = Locks::default();
        let first = locks.lock("a").unwrap();
        let (second, ()) = tokio::join!(biased; locks.lock_soon("a"), async { drop(first) });
        assert!(second.is_ok() && locks.lock_soon("a").await.is_err());
    }
}
