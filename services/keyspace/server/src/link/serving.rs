//! [`Served`]: the end of a link at the holder.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result};
use futures::StreamExt as _;
use futures::channel::mpsc;
use holdfast_wire_etcd::{Error, Method};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use super::frame::{Answer, Content, Hello, Start};
use super::socket::{Queue, Sender};
use super::trust;
use crate::budget::{Budget, Charge, Priority, SHORT_BYTES_MAX, guarded};
use crate::call::{Call, Operation, Origin, Outputs, STREAM_WAITS_FOR_MEMORY, WatchRequests, next_output};
use crate::connections::Place;
use crate::gauge::Summand;
use crate::keyspace::{Keyspace, NOTICED_WITHIN, Phase};
use crate::{HOLDER_WITHIN, Route, Server, calls};

/// Of a long output, this much is sent unasked.
const BEGINNING_BYTES: usize = 64 << 10;

struct Served {
    keyspace: Arc<Keyspace>,
    shared: Arc<Shared>,
    /// By the number of the connection, and whether it is for renewals.
    budgets: HashMap<(u64, bool), Budget>,
    connections: Summand,
}

struct Shared {
    sender: Sender,
    calls: Mutex<HashMap<u64, RunningCall>>,
}

struct RunningCall {
    task: AbortHandle,
    /// Gets `Next` and `Read`.
    demands: mpsc::UnboundedSender<Content>,
    inputs: Option<mpsc::UnboundedSender<WatchRequests>>,
    last_input_charge: Charge,
}

impl Served {
    fn on_frame(&mut self, number: u64, content: Content) {
        match content {
            Content::Start(start) => self.start(number, start),
            Content::Report(report) => {
                let connections = &self.keyspace.connections;
                self.connections = connections.elsewhere.add(report.connections as usize);
                connections.refused_total.fetch_add(report.refused_connections, Ordering::Relaxed);
            }
            Content::Cancel(()) => {
                if let Some(call) = self.shared.calls.lock().remove(&number) {
                    call.task.abort();
                }
            }
            Content::Input(requests) => {
                if let Some(RunningCall { inputs: Some(inputs), last_input_charge, .. }) =
                    self.shared.calls.lock().get_mut(&number)
                {
                    last_input_charge.set(requests.encoded_len());
                    let _ = inputs.unbounded_send(requests);
                }
            }
            demand => {
                if let Some(call) = self.shared.calls.lock().get(&number) {
                    let _ = call.demands.unbounded_send(demand);
                }
            }
        }
    }

    fn start(&mut self, number: u64, start: Start) {
        let Some(call) = self.call_of(start) else {
            let refusal = Error::Unsupported("the holder does not know this call; wait until all servers are updated");
            return self.shared.sender.send(Queue::Short, number, Content::Failure((&refusal).into()));
        };
        let is_renewal = call.operation == Operation::RENEWAL;
        let (input_sender, inputs) = (call.operation == Operation::Api(Method::Watch)).then(mpsc::unbounded).unzip();
        let (demand_sender, demands) = mpsc::unbounded();
        let memory = call.origin.memory.clone();
        let last_input_charge = memory.charge(0);
        let outputs = calls::start(Arc::clone(&self.keyspace), call, inputs);
        let shared = Arc::clone(&self.shared);
        let answering = async move {
            if let Err(error) = send_outputs(&shared.sender, number, is_renewal, &memory, outputs, demands).await {
                shared.sender.send(Queue::Short, number, Content::Failure((&error).into()));
            }
            shared.calls.lock().remove(&number);
        };
        // Locked first, since the task may end at once.
        let mut calls = self.shared.calls.lock();
        let task = tokio::spawn(answering.in_current_span()).abort_handle();
        calls.insert(number, RunningCall { task, demands: demand_sender, inputs: input_sender, last_input_charge });
    }

    fn call_of(&mut self, start: Start) -> Option<Call> {
        let operation = Operation::of_name(&start.operation)?;
        let memory = self.budget_of(start.connection, operation == Operation::RENEWAL);
        let origin =
            Origin { connection: start.connection, member: start.member_address()?, caller: start.caller(), memory };
        let length = start.request.len();
        let is_stream = matches!(operation, Operation::Api(method) if method.streams_requests());
        let priority = if is_stream { Priority::High } else { Priority::of_request(length) };
        let request = match start.refusal {
            Some(refusal) => Err(refusal.into()),
            None => origin.memory.try_charge(length, priority).map(|charge| guarded(start.request, charge)),
        };
        Some(Call { origin, operation, request, is_continuation: start.is_continuation })
    }

    fn budget_of(&mut self, connection: u64, is_renewal: bool) -> Budget {
        if self.budgets.len() == self.budgets.capacity() {
            self.budgets.retain(|_, budget| !budget.is_abandoned());
            self.budgets.reserve(self.budgets.len() + 1);
        }
        let resources = &self.keyspace.resources;
        let whole = if is_renewal { &resources.renewal_memory } else { &resources.memory };
        self.budgets.entry((connection, is_renewal)).or_insert_with(|| whole.for_connection()).clone()
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        self.shared.calls.lock().drain().for_each(|(_, call)| call.task.abort());
    }
}

/// Runs a link after its greeting. It has the place of a client until it has proved to be a server.
pub(crate) async fn serve(server: &Server, route: &Route, stream: TcpStream, place: Place) -> Result<()> {
    let (peer, stream) = timeout(HOLDER_WITHIN, trust::accept(&server.config, stream)).await??;
    drop(place);
    let keyspace = timeout(HOLDER_WITHIN, route.opened()).await?.context("the volume has left the view")?;
    let settings = keyspace.settings();
    let (sender, queues) = Sender::new();
    let hello = Hello { settings: settings.stored.encode_to_vec().into(), epoch: keyspace.handle.epoch().0 };
    sender.send(Queue::Short, 0, Content::Hello(hello));
    let shared = Arc::new(Shared { sender, calls: Mutex::default() });
    let mut served = Served {
        keyspace: Arc::clone(&keyspace),
        shared: Arc::clone(&shared),
        budgets: HashMap::new(),
        connections: keyspace.connections.elsewhere.add(0),
    };
    let is_closed = async {
        keyspace.wait_for_phase(Phase::Draining).await;
        shared.sender.send(Queue::Short, 0, Content::Draining(()));
        keyspace.wait_for_phase(Phase::Closed).await;
        // The last answers are still to be written.
        sleep(NOTICED_WITHIN).await;
    };
    tokio::select! {
        biased;
        () = keyspace.wait_for_revocation_of(&settings) => Ok(()),
        () = is_closed => Ok(()),
        Err(error) = peer.keep_checking(&server.config) => Err(error),
        Err(error) = shared.sender.exchange(queues, stream, |call, content| served.on_frame(call, content)) => Err(error),
    }
}

async fn send_outputs(
    sender: &Sender,
    number: u64,
    is_renewal: bool,
    memory: &Budget,
    mut outputs: Outputs,
    mut demands: mpsc::UnboundedReceiver<Content>,
) -> Result<(), Error> {
    loop {
        let mut output = next_output(&mut outputs).await?;
        let is_last = output.is_last;
        if is_renewal || output.batch.len() <= SHORT_BYTES_MAX {
            sender.send(Queue::Short, number, Content::Answer(Answer { output, kept_bytes: None }));
        } else {
            let batch = output.batch.clone();
            output.batch.truncate(BEGINNING_BYTES);
            sender.send(Queue::Long, number, Content::Answer(Answer { output, kept_bytes: Some(batch.len() as u64) }));
            let Some(Content::Read(offset)) = demands.next().await else { return Err(Error::HolderLost) };
            sender.send_in_parts(number, batch.slice(batch.len().min(offset as usize)..)).await;
        }
        if is_last {
            return Ok(());
        }
        // The other server cuts off a client that does not read only if it is short of memory itself.
        let next = loop {
            match timeout(STREAM_WAITS_FOR_MEMORY, demands.next()).await {
                Err(_) if memory.has_room(0, Priority::LongRequest) => {}
                next => break next,
            }
        };
        next.ok().flatten().ok_or(Error::Timeout)?;
    }
}
