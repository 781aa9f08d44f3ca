//! [`CallStream`]: many calls to one server in one call of gRPC, which saves each its own stream and headers.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_wire_api::v1::S3Message;
use holdfast_wire_api::v1::s3_servers_client::S3ServersClient;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::batching::in_batches;

/// A call in this queue keeps its data even if its caller has given up.
const QUEUED_CALLS_MAX: usize = 16;

pub(crate) struct CallStream {
    /// For other calls on the same connection.
    pub client: S3ServersClient<Channel>,
    calls: mpsc::Sender<S3Message>,
    callers: Arc<Callers>,
    last_number: AtomicU64,
    reader: JoinHandle<()>,
}

/// Those who wait, by the numbers of their calls; or why the stream has ended.
type Callers = Mutex<Result<HashMap<u64, oneshot::Sender<S3Message>>, String>>;

/// Forgets a caller that has given up.
struct Waiting<'a>(&'a Callers, u64);

impl CallStream {
    pub async fn open(mut client: S3ServersClient<Channel>) -> Result<CallStream, Status> {
        let (calls, mut queue) = mpsc::channel(QUEUED_CALLS_MAX);
        let requests = in_batches(futures::stream::poll_fn(move |context| queue.poll_recv(context)));
        let answers = client.call(requests).await?;
        let callers = Arc::new(Mutex::new(Ok(HashMap::new())));
        let reader = tokio::spawn(hand_out(answers.into_inner(), Arc::clone(&callers)));
        Ok(CallStream { client, calls, callers, last_number: AtomicU64::new(0), reader })
    }

    pub fn has_ended(&self) -> bool {
        self.calls.is_closed() || self.callers.lock().is_err()
    }

    /// # Errors
    /// The stream has ended, and takes no further calls.
    pub async fn call(&self, message: S3Message) -> Result<S3Message, String> {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        self.callers.lock().as_mut().map_err(|cause| cause.clone())?.insert(number, sender);
        let _waiting = Waiting(&self.callers, number);
        let sending = async { self.calls.send(S3Message { number, ..message }).await.map_err(drop) };
        let answered = tokio::try_join!(sending, async { answer.await.map_err(drop) });
        let cause = |()| self.callers.lock().as_ref().err().cloned().unwrap_or_else(closed);
        answered.map(|((), answer)| answer).map_err(cause)
    }
}

async fn hand_out(mut answers: Streaming<S3Message>, callers: Arc<Callers>) {
    let cause = loop {
        let answer = match answers.message().await {
            Ok(Some(answer)) => answer,
            Ok(None) => break closed(),
            Err(status) => break status.message().to_owned(),
        };
        let caller = callers.lock().as_mut().ok().and_then(|callers| callers.remove(&answer.number));
        if let Some(caller) = caller {
            let _ = caller.send(answer);
        }
    };
    *callers.lock() = Err(cause);
}

fn closed() -> String {
    "the connection was closed".into()
}

impl Drop for CallStream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Ok(callers) = &mut *self.0.lock() {
            callers.remove(&self.1);
        }
    }
}
