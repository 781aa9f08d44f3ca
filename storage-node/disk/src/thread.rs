//! A driver of a few threads over any [`Device`]: for kernels without io_uring, and for devices that inject faults.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use holdfast_storage_node_store::device::Device;
use holdfast_storage_node_store::ops::DeviceOp;

use crate::driver::{Completion, Driver, error_of};
use crate::event_fd::EventFd;

/// Operations in progress at a time. A durable WAL write occupies one thread; the others serve reads and write-back.
const THREADS: usize = 4;

pub struct ThreadDriver {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    device: Arc<dyn Device>,
    state: Mutex<State>,
    submitted: Condvar,
    completed: EventFd,
}

#[derive(Default)]
struct State {
    queue: VecDeque<DeviceOp>,
    completions: Vec<Completion>,
    stopping: bool,
}

impl ThreadDriver {
    pub fn new(device: Arc<dyn Device>) -> io::Result<ThreadDriver> {
        let completed = EventFd::new()?;
        let shared = Shared { device, state: Mutex::default(), submitted: Condvar::new(), completed };
        let mut driver = ThreadDriver { shared: Arc::new(shared), threads: Vec::new() };
        for number in 0..THREADS {
            let shared = driver.shared.clone();
            let builder = std::thread::Builder::new().name(format!("disk-{number}"));
            driver.threads.push(builder.spawn(move || shared.work())?);
        }
        Ok(driver)
    }
}

impl Driver for ThreadDriver {
    fn submit(&mut self, operations: &mut Vec<DeviceOp>) {
        let count = operations.len();
        self.shared.state().queue.extend(operations.drain(..));
        for _ in 0..count.min(THREADS) {
            self.shared.submitted.notify_one();
        }
    }

    fn take_completions(&mut self, completions: &mut Vec<Completion>) {
        // Cleared before the completions are taken: a completion in between raises it again.
        self.shared.completed.clear();
        completions.append(&mut self.shared.state().completions);
    }

    fn is_ready(&mut self) -> bool {
        false
    }

    fn fd(&self) -> RawFd {
        self.shared.completed.as_raw_fd()
    }
}

impl Drop for ThreadDriver {
    fn drop(&mut self) {
        self.shared.state().stopping = true;
        self.shared.submitted.notify_all();
        for thread in self.threads.drain(..) {
            // A thread that panicked has no operation in flight.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        // Every change of the state is one call that cannot panic half way.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        loop {
            let mut state = self.state();
            let operation = loop {
                match state.queue.pop_front() {
                    Some(operation) => break operation,
                    None if state.stopping => return,
                    None => state = self.submitted.wait(state).unwrap_or_else(PoisonError::into_inner),
                }
            };
            drop(state);
            let result = operation.perform(&*self.device).map_err(|error| error_of(&operation, &error));
            self.state().completions.push((operation.id(), result));
            self.completed.raise();
        }
    }
}
