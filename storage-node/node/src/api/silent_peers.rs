//! [`SilentPeers`]: keeps a dead node from delaying every request that asks all nodes.
//!
//! A host that has lost its power refuses no connection. To attach a volume elsewhere takes several requests, and each
//! would wait for that host again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::{Instant, timeout};

/// A call that fails after a longer time was not refused, but left without an answer.
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// How long a call waits for a node that was silent the last time.
const SILENT_PEER_WITHIN: Duration = Duration::from_millis(100);

/// The addresses of silent nodes, each with whether a check of it is under way.
#[derive(Clone, Default)]
pub(super) struct SilentPeers(Arc<Mutex<BTreeMap<String, bool>>>);

impl SilentPeers {
    /// Waits for `call`, but only briefly if the node was silent the last time. `check` then finds out in the background
    /// whether the node is back. Both must have a time limit of their own, and return `None` if they fail.
    pub async fn ask<T, C>(
        &self,
        address: &str,
        call: impl Future<Output = Option<T>>,
        check: impl Future<Output = Option<C>> + Send + 'static,
    ) -> Option<T> {
        if !self.addresses().contains_key(address) {
            return self.observe(address, call).await;
        }
        if let Ok(answer) = timeout(SILENT_PEER_WITHIN, self.observe(address, call)).await {
            return answer;
        }
        if self.addresses().get_mut(address).is_some_and(|is_checked| !std::mem::replace(is_checked, true)) {
            let (peers, address) = (self.clone(), address.to_owned());
            tokio::spawn(async move { _ = peers.observe(&address, check).await });
        }
        None
    }

    /// The next call to each node waits for it in full.
    pub fn forget(&self) {
        self.addresses().clear();
    }

    async fn observe<T>(&self, address: &str, call: impl Future<Output = Option<T>>) -> Option<T> {
        let begun = Instant::now();
        let answer = call.await;
        if answer.is_none() && begun.elapsed() > SILENT_AFTER {
            self.addresses().insert(address.to_owned(), false);
        } else {
            self.addresses().remove(address);
        }
        answer
    }

    fn addresses(&self) -> MutexGuard<'_, BTreeMap<String, bool>> {
        self.0.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_is_waited_for_once_and_a_slow_one_is_heard_again() {
        let peers = SilentPeers::default();
        let ask = async |address: &str, milliseconds: u64, answer: Option<()>| {
            let call = move || async move {
                sleep(Duration::from_millis(milliseconds)).await;
                answer
            };
            let begun = Instant::now();
            (peers.ask(address, call(), call()).await, begun.elapsed().as_millis())
        };
        assert_eq!(ask("a", 2000, None).await, (None, 2000));
        assert_eq!(ask("a", 2000, None).await, (None, 100));
        assert_eq!(ask("refusing", 1, None).await, (None, 1));
        assert_eq!(ask("refusing", 3000, Some(())).await, (Some(()), 3000));
        assert_eq!(ask("a", 500, Some(())).await, (None, 100));
        sleep(Duration::from_secs(1)).await;
        assert_eq!(ask("a", 500, Some(())).await, (Some(()), 500));
        assert_eq!(ask("a", 2000, None).await, (None, 2000));
        peers.forget();
        assert_eq!(ask("a", 500, Some(())).await, (Some(()), 500));
    }
}
