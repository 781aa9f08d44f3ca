//! [`Link`]: the end at the server that has the connections.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::mpsc;
use futures::future::BoxFuture;
use holdfast_service_server::Config;
use holdfast_wire_etcd::Error;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::frame::{Answer, Content, Report, Start};
use super::socket::{Queue, Sender, read_frame};
use super::trust;
use crate::HOLDER_WITHIN;
use crate::budget::{Budget, Priority, SHORT_BYTES_MAX, guarded};
use crate::call::{Call, Inputs, Output, Outputs, STREAM_WAITS_FOR_MEMORY};
use crate::client::REQUEST_WITHIN;
use crate::connections::Connections;
use crate::settings::{Settings, Stored};

pub(crate) struct Link {
    sender: Sender,
    /// `None` after its end.
    calls: Mutex<Option<HashMap<u64, mpsc::UnboundedSender<Content>>>>,
    last_call: AtomicU64,
    takes_calls: AtomicBool,
}

pub(crate) struct OpenLink<'a> {
    pub link: Arc<Link>,
    pub settings: Settings,
    /// The link works while this is polled, and ends with it.
    pub running: BoxFuture<'a, Result<!>>,
}

/// Fails the calls of the link, however its task ends.
struct Closing(Arc<Link>);

struct RemoteCall {
    link: Arc<Link>,
    number: u64,
    /// That of its start, which its cancellation must not overtake.
    queue: Queue,
    memory: Budget,
    inputs: Inputs,
    answers: mpsc::UnboundedReceiver<Content>,
    has_begun: bool,
    has_ended: bool,
}

impl Link {
    pub fn takes_calls(&self) -> bool {
        self.takes_calls.load(Ordering::Relaxed)
    }

    pub fn start(self: Arc<Self>, call: Call, inputs: Inputs) -> Outputs {
        let number = self.last_call.fetch_add(1, Ordering::Relaxed) + 1;
        let (answer_sender, answers) = mpsc::unbounded();
        if let Some(calls) = &mut *self.calls.lock() {
            calls.insert(number, answer_sender);
        }
        let memory = call.origin.memory.clone();
        let queue = queue_for(call.request.as_ref().map_or(0, Bytes::len));
        self.sender.send(queue, number, Content::Start(Start::from(call)));
        let call =
            RemoteCall { link: self, number, queue, memory, inputs, answers, has_begun: false, has_ended: false };
        futures::stream::try_unfold(call, |mut call| async { Ok(Some((call.next().await?, call))) }).boxed()
    }

    pub async fn report(&self, connections: &Connections) -> ! {
        let mut changes = connections.subscribe();
        let mut refused = connections.refused_total.load(Ordering::Relaxed);
        loop {
            let refused_before = std::mem::replace(&mut refused, connections.refused_total.load(Ordering::Relaxed));
            let report =
                Report { connections: connections.count() as u64, refused_connections: refused - refused_before };
            self.sender.send(Queue::Short, 0, Content::Report(report));
            let _ = changes.changed().await;
        }
    }

    fn on_frame(&self, call: u64, content: Content) {
        if let Content::Draining(()) = content {
            self.takes_calls.store(false, Ordering::Relaxed);
        } else if let Some(answers) = self.calls.lock().as_ref().and_then(|calls| calls.get(&call)) {
            let _ = answers.unbounded_send(content);
        }
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.takes_calls.store(false, Ordering::Relaxed);
        self.0.calls.lock().take();
    }
}

impl RemoteCall {
    async fn next(&mut self) -> Result<Output, Error> {
        if self.has_begun {
            self.link.sender.send(Queue::Short, self.number, Content::Next(()));
        }
        let Content::Answer(Answer { mut output, kept_bytes }) = self.receive().await? else {
            return Err(Error::HolderLost);
        };
        output.batch = match kept_bytes {
            Some(length) => Box::pin(self.read_kept(output.batch, length as usize)).await?,
            None => {
                let charge = self.memory.charge(output.batch.len());
                guarded(output.batch, charge)
            }
        };
        self.has_begun = true;
        self.has_ended = output.is_last;
        Ok(output)
    }

    async fn receive(&mut self) -> Result<Content, Error> {
        loop {
            let inputs = self.inputs.as_mut().filter(|_| self.has_begun);
            tokio::select! {
                biased;
                content = self.answers.next() => match content.ok_or(Error::HolderLost)? {
                    Content::Failure(failure) => {
                        self.has_ended = true;
                        return Err(failure.into());
                    }
                    content => return Ok(content),
                },
                Some(requests) = async { inputs?.next().await } => {
                    let queue = queue_for(requests.encoded_len());
                    self.link.sender.send(queue, self.number, Content::Input(requests));
                }
            }
        }
    }

    async fn read_kept(&mut self, mut beginning: Bytes, length: usize) -> Result<Bytes, Error> {
        let charge = match self.memory.try_charge(length, Priority::LongResponse) {
            Ok(charge) => charge,
            Err(_) => {
                beginning = Bytes::new();
                let deadline = Instant::now() + if self.has_begun { STREAM_WAITS_FOR_MEMORY } else { REQUEST_WITHIN };
                self.memory
                    .wait_for_room(length, Priority::LongResponse, deadline)
                    .await
                    .map_err(|_| Error::ResponseLost)?
            }
        };
        self.link.sender.send(Queue::Short, self.number, Content::Read(beginning.len() as u64));
        if beginning.len() == length {
            return Ok(guarded(beginning, charge));
        }
        let mut batch = Vec::with_capacity(length);
        batch.extend_from_slice(&beginning);
        drop(beginning);
        while batch.len() < length {
            let Content::Part(part) = self.receive().await? else { return Err(Error::HolderLost) };
            batch.extend_from_slice(&part);
        }
        Ok(guarded(batch, charge))
    }
}

impl Drop for RemoteCall {
    fn drop(&mut self) {
        if let Some(calls) = &mut *self.link.calls.lock() {
            calls.remove(&self.number);
        }
        if !self.has_ended {
            self.link.sender.send(self.queue, self.number, Content::Cancel(()));
        }
    }
}

/// Opens a link after its greeting. Returns when the holder has the keyspace open.
pub(crate) async fn connect(config: &Config, stream: TcpStream, epoch: u64) -> Result<OpenLink<'_>> {
    let (peer, mut stream) = timeout(HOLDER_WITHIN, trust::connect(config, stream)).await??;
    let first = timeout(HOLDER_WITHIN, read_frame(&mut stream, &AtomicBool::default())).await??;
    let Some(Content::Hello(hello)) = first.content else { bail!("the holder has sent no settings") };
    // The link would be closed, with its writes, as soon as this server learns that its epoch has ended.
    ensure!(hello.epoch == epoch, "the holder has the epoch {}, and not {epoch}", hello.epoch);
    let (sender, queues) = Sender::new();
    let calls = Mutex::new(Some(HashMap::new()));
    let link = Arc::new(Link { sender, calls, last_call: AtomicU64::new(0), takes_calls: AtomicBool::new(true) });
    let closing = Closing(Arc::clone(&link));
    let running = async move {
        let link = Arc::clone(&closing.0);
        let _closing = closing;
        tokio::select! {
            failed = link.sender.exchange(queues, stream, |call, content| link.on_frame(call, content)) => failed,
            failed = peer.keep_checking(config) => failed,
        }
    };
    Ok(OpenLink { link, settings: Settings::new(Stored::decode(hello.settings)?)?, running: Box::pin(running) })
}

fn queue_for(request_bytes: usize) -> Queue {
    if request_bytes > SHORT_BYTES_MAX { Queue::Long } else { Queue::Short }
}
