//! [`Resources`]: the memory and the threads that the gateways of one process share.
//!
//! An account may hold only as much memory as it leaves free, so some is left for the next store however many are
//! busy. Nothing waits for memory, since requests that each hold a part would wait for each other. A request is
//! throttled instead, and its SDK repeats it.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

use crate::refusal::{Code, Result, invalid};

const MEMORY_BYTES: usize = 256 << 20;
/// A little less than a store gets on an idle server, so that a throttled request can succeed later.
const LEASE_BYTES_MAX: usize = 112 << 20;
/// A request up to this size needs only half the reserve, so that it passes while large ones fill its account.
const SMALL_LEASE_BYTES_MAX: usize = 64 << 10;
/// Work on this much takes up to about a millisecond.
const SHORT_WORK_BYTES_MAX: usize = 128 << 10;
const THREADS: usize = 8;
const THREADS_OF_STORE: usize = 4;

pub struct Resources {
    used_bytes: AtomicUsize,
    threads: Semaphore,
}

/// The memory of one store, or of its bodies whose signatures are not yet verified.
pub struct Account {
    resources: Arc<Resources>,
    used_bytes: AtomicUsize,
    /// The account must leave this many times its own bytes free.
    reserve_factor: usize,
}

/// The memory of one request, which is given back when this is dropped.
pub struct Lease {
    account: Arc<Account>,
    bytes: AtomicUsize,
}

/// Runs the long computations of one store.
pub struct Workers {
    resources: Arc<Resources>,
    threads: Semaphore,
}

impl Default for Resources {
    fn default() -> Self {
        Self { used_bytes: AtomicUsize::new(0), threads: Semaphore::new(THREADS) }
    }
}

impl Account {
    pub fn new(resources: &Arc<Resources>, reserve_factor: usize) -> Arc<Self> {
        Arc::new(Self { resources: Arc::clone(resources), used_bytes: AtomicUsize::new(0), reserve_factor })
    }

    pub fn lease(self: &Arc<Self>) -> Lease {
        Lease { account: Arc::clone(self), bytes: AtomicUsize::new(0) }
    }

    fn is_overdrawn(&self, lease_bytes: usize) -> bool {
        let mut reserve_bytes = self.used_bytes.load(Relaxed) * self.reserve_factor;
        if lease_bytes <= SMALL_LEASE_BYTES_MAX {
            reserve_bytes /= 2;
        }
        self.resources.used_bytes.load(Relaxed) + reserve_bytes > MEMORY_BYTES
    }
}

impl Lease {
    /// Takes more memory. It must not be called after a change, since its error means that nothing has happened.
    pub fn charge(&self, bytes: usize) -> Result<()> {
        if self.bytes.load(Relaxed) + bytes > LEASE_BYTES_MAX {
            return Err(invalid(format!(
                "The request needs more than {} MiB of memory: send or read fewer items at once",
                LEASE_BYTES_MAX >> 20
            )));
        }
        self.counters().for_each(|counter| _ = counter.fetch_add(bytes, Relaxed));
        if self.account.is_overdrawn(self.bytes.load(Relaxed)) {
            self.release(bytes);
            return Err(Code::Throttling
                .with("The server has no memory for this request now: repeat it, and send fewer large ones at once"));
        }
        Ok(())
    }

    /// Counts exactly these bytes, which exist already. If they overdraw the account, later requests are throttled.
    pub fn resize(&self, bytes: usize) {
        self.release(self.bytes.load(Relaxed));
        self.counters().for_each(|counter| _ = counter.fetch_add(bytes, Relaxed));
    }

    pub fn release(&self, bytes: usize) {
        self.counters().for_each(|counter| _ = counter.fetch_sub(bytes, Relaxed));
    }

    fn counters(&self) -> impl Iterator<Item = &AtomicUsize> {
        [&self.bytes, &self.account.used_bytes, &self.account.resources.used_bytes].into_iter()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.release(self.bytes.load(Relaxed));
    }
}

impl Workers {
    pub fn new(resources: Arc<Resources>) -> Self {
        Self { resources, threads: Semaphore::new(THREADS_OF_STORE) }
    }

    /// Runs `work`, which reads about `bytes`. If that takes long, the runtime's other tasks go to another thread.
    pub async fn run<T>(&self, bytes: usize, work: impl FnOnce() -> T) -> T {
        if bytes <= SHORT_WORK_BYTES_MAX || Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
            return work();
        }
        let _turn_in_store = self.threads.acquire().await;
        let _turn_in_process = self.resources.threads.acquire().await;
        tokio::task::block_in_place(work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all_mebibytes(account: &Arc<Account>) -> Vec<Lease> {
        std::iter::repeat_with(|| account.lease()).take_while(|lease| lease.charge(1 << 20).is_ok()).collect()
    }

    #[test]
    fn busy_stores_leave_memory_for_the_next_and_give_all_back() {
        let resources = Arc::default();
        let leases = [(); 3].map(|()| take_all_mebibytes(&Account::new(&resources, 1)));
        assert_eq!(leases.each_ref().map(Vec::len), [128, 64, 32]);
        leases[0][0].resize(7);
        drop(leases);
        assert_eq!(resources.used_bytes.load(Relaxed), 0);
    }

    #[test]
    fn a_small_request_passes_while_large_ones_fill_its_store() {
        let account = Account::new(&Arc::default(), 1);
        let _leases = take_all_mebibytes(&account);
        assert!(account.lease().charge(SMALL_LEASE_BYTES_MAX).is_ok());
        assert!(account.lease().charge(SMALL_LEASE_BYTES_MAX + 1).is_err());
    }

    #[test]
    fn only_a_request_that_can_fit_later_is_throttled() {
        let account = Account::new(&Arc::default(), 1);
        let lease = account.lease();
        lease.charge(LEASE_BYTES_MAX).unwrap();
        assert_eq!(lease.charge(1).unwrap_err().code, Code::Validation);
        assert_eq!(account.lease().charge(LEASE_BYTES_MAX).unwrap_err().code, Code::Throttling);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_long_work() {
        let wait_for_other_task = || {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            receiver.recv_timeout(std::time::Duration::from_secs(60))
        };
        let workers = Workers::new(Arc::default());
        tokio::spawn(async move { workers.run(1 << 20, wait_for_other_task).await }).await.unwrap().unwrap();
    }
}
