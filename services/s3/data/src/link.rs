//! [`Link`]: calls to the holders of the volumes of one store, repeated until one answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_s3_engine::origin::Origin;
use holdfast_s3_engine::sessions::Turn;
use holdfast_s3_engine::{Call, Code, Error, Request, Result, decode, encode};
use serde::de::DeserializeOwned;

use crate::message::{Message, Unanswered};
use crate::volume::{DataError, DataRequest, Operation};

/// It outlasts every takeover.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

pub trait Holders: Send + Sync + 'static {
    /// One attempt. Part 0 is the index. It ends when the volume gets another holder, and may wait for ever otherwise.
    /// `answer_bytes`: the data that the answer will have.
    fn call(
        &self,
        part: u8,
        message: Message,
        answer_bytes: usize,
    ) -> BoxFuture<'_, std::result::Result<Message, Unanswered>>;

    /// The parts that exist now, with their sizes in bytes.
    fn data_volumes(&self) -> Vec<(u8, u64)>;

    /// The parts with data that this server holds itself.
    fn own_parts(&self) -> Vec<u8>;
}

#[derive(Clone)]
pub(crate) struct Link {
    pub holders: Arc<dyn Holders>,
    pub store_id: u128,
}

impl Link {
    /// For a read, or a change that can be repeated.
    pub async fn ask<C: Call>(&self, origin: impl Into<Origin>, call: C) -> Result<C::Answer> {
        self.call_index(origin, None, call, ANSWER_WITHIN).await
    }

    pub async fn call_index<C: Call>(
        &self,
        origin: impl Into<Origin>,
        turn: Option<Turn>,
        call: C,
        within: Duration,
    ) -> Result<C::Answer> {
        let Origin { caller, circumstances } = origin.into();
        let content = encode(&Request { caller, turn, call: call.into(), circumstances }).into();
        let answer = self.repeat(0, Message { content, data: Bytes::new() }, 0, within).await?;
        decode(&answer.content).ok_or_else(unreadable)?
    }

    pub async fn call_data<A: DeserializeOwned>(
        &self,
        part: u8,
        (operation, data): (Operation, Bytes),
        within: Duration,
    ) -> std::result::Result<(A, Bytes), DataError> {
        let answer_bytes = if let Operation::Read(_, _, length) = operation { length as usize } else { 0 };
        let content = encode(&DataRequest { store_id: self.store_id, part, operation }).into();
        let answer =
            self.repeat(part, Message { content, data }, answer_bytes, within).await.map_err(DataError::Failed)?;
        let result: std::result::Result<A, DataError> =
            decode(&answer.content).ok_or_else(|| DataError::Failed(unreadable()))?;
        Ok((result?, answer.data))
    }

    async fn repeat(&self, part: u8, message: Message, answer_bytes: usize, within: Duration) -> Result<Message> {
        let mut cause = String::from("its holder is silent");
        let attempts = async {
            loop {
                match self.holders.call(part, message.clone(), answer_bytes).await {
                    Ok(answer) => return answer,
                    Err(Unanswered(latest)) => cause = latest,
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::time::timeout(within, attempts).await.map_err(|_| {
            let volume = if part == 0 { "the index".to_owned() } else { format!("data volume {part}") };
            Code::ServiceUnavailable.with(format!("{volume} of the store does not answer: {cause}"))
        })
    }
}

/// For a task that has ended without its result.
pub(crate) fn ending() -> Error {
    Code::ServiceUnavailable.with("the server is ending")
}

fn unreadable() -> Error {
    Code::InternalError.with("another server has given an answer of an unknown format")
}
