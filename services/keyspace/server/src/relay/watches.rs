//! [`RelayedWatch`]: one call of Watch, at the server that has its connection.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::mpsc;
use futures::stream::{self, BoxStream};
use holdfast_keyspace_engine::WatchLedger;
use holdfast_wire_etcd::Error;
use prost::Message as _;

use crate::budget::{Charge, Priority, guarded};
use crate::call::{Call, Output, Outputs, WatchRequests, next_output};
use crate::messages::Messages;
use crate::protobuf::{sized, split_batch};
use crate::session::Session;

/// Requests of one stream that share a confirmation.
const REQUESTS_AT_ONCE: usize = 256;

struct RelayedWatch {
    session: Arc<Session>,
    call: Call,
    /// `None` after the last request. The watchers go on.
    messages: Option<Messages>,
    ledger: WatchLedger,
    ledger_charge: Charge,
    at_holder: AtHolder,
}

struct AtHolder {
    inputs: mpsc::UnboundedSender<WatchRequests>,
    outputs: Outputs,
}

pub(super) async fn stream(
    session: Arc<Session>,
    call: Call,
    messages: Messages,
) -> Result<BoxStream<'static, Result<Bytes, Error>>, Error> {
    let watch = Box::new(RelayedWatch {
        at_holder: begin(&session, &call).await?,
        messages: Some(messages),
        ledger: WatchLedger::default(),
        ledger_charge: session.endpoint.resources.memory.charge(0),
        session,
        call,
    });
    Ok(stream::try_unfold(watch, |mut watch| async { Ok(Some((watch.next().await?, watch))) }).boxed())
}

impl RelayedWatch {
    async fn next(&mut self) -> Result<Bytes, Error> {
        loop {
            let messages = self.messages.as_mut().filter(|_| self.ledger.unanswered().is_empty());
            tokio::select! {
                Some(requests) = async { Some(messages?.next_batch(REQUESTS_AT_ONCE).await) } => match requests? {
                    Some(requests) => {
                        self.ledger.on_requests(requests);
                        self.send_unanswered();
                    }
                    None => self.messages = None,
                },
                output = next_output(&mut self.at_holder.outputs) => match output {
                    Err(Error::HolderLost) => Box::pin(self.resume()).await?,
                    output => return self.on_output(output?),
                },
            }
        }
    }

    fn on_output(&mut self, output: Output) -> Result<Bytes, Error> {
        self.ledger.on_responses(split_batch(output.batch.clone()), output.answers_requests)?;
        if let Some(revision) = output.synced_revision {
            self.ledger.on_synced(revision);
        }
        self.ledger_charge.set(self.ledger.memory_bytes());
        Ok(output.batch)
    }

    fn send_unanswered(&mut self) {
        let requests = self.ledger.unanswered().to_vec();
        if !requests.is_empty() {
            self.ledger_charge.set(self.ledger.memory_bytes());
            let lacks_memory = !self.session.endpoint.resources.memory.has_room(0, Priority::High);
            // If the holder is lost, its outputs say so.
            let _ = self.at_holder.inputs.unbounded_send(WatchRequests { requests, lacks_memory });
        }
    }

    /// If it fails, the client gets an error after which it resumes by itself.
    async fn resume(&mut self) -> Result<(), Error> {
        // The former keyspace is freed meanwhile.
        self.at_holder.outputs = stream::empty().boxed();
        let resumption = sized(self.ledger.memory_bytes(), || Some(self.ledger.resumption()?.encode_to_vec()));
        let resumption = resumption.ok_or(Error::HolderLost)?;
        let charge = self.call.origin.memory.charge(resumption.len());
        let request = Ok(guarded(resumption, charge));
        let call = Call { request, is_continuation: true, ..self.call.clone() };
        self.at_holder = begin(&self.session, &call).await.map_err(|_| Error::HolderLost)?;
        self.send_unanswered();
        Ok(())
    }
}

async fn begin(session: &Session, call: &Call) -> Result<AtHolder, Error> {
    let mut last_inputs = None;
    let new_inputs = || {
        let (inputs, received_inputs) = mpsc::unbounded();
        last_inputs = Some(inputs);
        Some(received_inputs)
    };
    let (_, outputs) = super::begin_with(session, call, new_inputs).await?;
    Ok(AtHolder { inputs: last_inputs.expect("there was an attempt"), outputs })
}
