//! All calls of a part, and what is the same for each: who may make it, and its repetition.

use std::collections::BTreeSet;

use holdfast_service_journal::{Changes, ReadError, Rows};
use serde::{Deserialize, Serialize};

use crate::access::{Access, Caller};
use crate::admission::{AddPart, Admit, Join};
use crate::catalogue::{
    ActivateIndex, Configure, CreateTable, DeleteTable, GetSettings, GetTable, ListTableNames, ListTables, UpdateTable,
};
use crate::channels::{Deliver, ReadOutbox};
use crate::check::CheckRows;
use crate::encoding::{Blob, encode};
use crate::error::{Refusal, Reply, encode_refusal};
use crate::expiry::{Expire, SaveDate};
use crate::items::{GetItem, WriteItem};
use crate::keys::{DeleteKey, GetKey, ListKeys, PutKey};
use crate::moves::MoveStep;
use crate::owners::{LearnOwners, ListRanges};
use crate::pages::ReadPage;
use crate::part::{Context, Part, Run};
use crate::report::{GetReport, GetTallies};
use crate::sessions::{EndSession, ListSessions, OpenSession, ReleaseAnswer};
use crate::stored::Turn;
use crate::transactions::{CancelTransactions, Transact};
use crate::upkeep::{EmptyTrash, FillIndexes};
use crate::{LIMITS, bugs};

/// It leaves room for the stored answer and the state.
const CALL_BYTES_MAX: u64 = LIMITS.transaction_bytes_max - (4 << 20);

pub trait Call: Run + Into<AnyCall> + Clone + Send + Sync {}

impl<C: Run + Into<AnyCall> + Clone + Send + Sync> Call for C {}

#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub caller: Caller,
    /// Makes a change take effect once, however often it arrives.
    pub turn: Option<Turn>,
    pub call: AnyCall,
}

#[derive(Debug, Default)]
pub struct Outcome {
    /// The encoded `Reply<Call::Answer>`.
    pub answer: Vec<u8>,
    /// The parts whose outboxes have got a message.
    pub receivers: BTreeSet<u8>,
    /// The turns whose transactions were decided, with their answers.
    pub decisions: Vec<(Turn, Vec<u8>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Read,
    /// A repetition does no harm.
    Change,
    ChangeOnce,
}

/// Servers send the position of a variant, so a new one goes to the end. Without an access, only servers make the call.
macro_rules! calls {
    ($($call:ident: $effect:ident $(with $access:ident)?,)*) => {
        #[derive(Debug, Serialize, Deserialize)]
        #[allow(clippy::large_enum_variant, reason = "a call is encoded at once")]
        pub enum AnyCall {
            $($call($call),)*
        }

        $(impl From<$call> for AnyCall {
            fn from(call: $call) -> AnyCall {
                AnyCall::$call(call)
            }
        })*

        impl AnyCall {
            fn effect(&self) -> Effect {
                match self {
                    $(AnyCall::$call(_) => Effect::$effect,)*
                }
            }

            fn access(&self) -> Option<Access> {
                match self {
                    AnyCall::Transact(transaction) if transaction.only_reads() => Some(Access::Read),
                    $($(AnyCall::$call(_) => Some(Access::$access),)?)*
                    _ => None,
                }
            }

            fn run(&self, part: &mut Part<'_>) -> Reply<Vec<u8>> {
                match self {
                    $(AnyCall::$call(call) => call.run(part).map(|answer| encode(&Reply::Ok(answer))),)*
                }
            }
        }
    };
}

calls! {
    GetReport: Read,
    Join: Change,
    Admit: Change,
    AddPart: Change,
    GetSettings: Read,
    Configure: ChangeOnce,
    GetKey: Read,
    ListKeys: Read,
    PutKey: ChangeOnce,
    DeleteKey: ChangeOnce,
    GetTable: Read with Read,
    ListTableNames: Read with Read,
    ListTables: Read,
    CreateTable: ChangeOnce with Owner,
    UpdateTable: ChangeOnce with Owner,
    DeleteTable: ChangeOnce with Owner,
    ActivateIndex: Change,
    OpenSession: Change,
    ListSessions: Read,
    EndSession: Change,
    GetItem: Read with Read,
    ReadPage: Read with Read,
    WriteItem: ChangeOnce with Write,
    Transact: ChangeOnce with Write,
    CancelTransactions: Change,
    ReadOutbox: Change,
    Deliver: Change,
    GetTallies: Read,
    ListRanges: Read,
    LearnOwners: Change,
    MoveStep: Change,
    FillIndexes: Change,
    EmptyTrash: Change,
    Expire: Change,
    SaveDate: Change,
    CheckRows: Read,
    ReleaseAnswer: Change,
}

impl AnyCall {
    pub fn is_change(&self) -> bool {
        self.effect() != Effect::Read
    }

    pub fn needs_turn(&self) -> bool {
        self.effect() == Effect::ChangeOnce
    }
}

/// The outcome may leave the holder once the changes are durable.
///
/// # Errors
/// The rows cannot be read.
pub fn execute(rows: &dyn Rows, context: Context, request: &Request) -> Result<(Outcome, Changes), ReadError> {
    match execute_once(rows, context, request) {
        Ok(result) => Ok(result),
        Err(Refusal::Unreadable(cause)) => Err(ReadError(cause)),
        Err(refusal) => Ok((Outcome { answer: encode_refusal(refusal), ..Outcome::default() }, Changes::default())),
    }
}

fn execute_once(rows: &dyn Rows, context: Context, request: &Request) -> Reply<(Outcome, Changes)> {
    let mut part = Part::open(rows, context, request.turn)?;
    if !part.is_served() && !matches!(request.call, AnyCall::GetReport(_) | AnyCall::Join(_) | AnyCall::Admit(_)) {
        return Err(Refusal::NotServed);
    }
    let Some(turn) = request.turn else {
        let answer = run(&mut part, request)?;
        return finish(part, answer);
    };
    if let Some(Blob(answer)) = part.begin_turn(turn)? {
        return finish(part, answer);
    }
    let answer = match run(&mut part, request) {
        // A transaction stores its answers itself.
        Ok(answer) if matches!(request.call, AnyCall::Transact(_)) => answer,
        Ok(answer) => part.store_answer(turn, answer.clone()).map(|()| answer)?,
        Err(refusal @ Refusal::Unreadable(_)) => return Err(refusal),
        Err(refusal) if bugs::TABLES_REFUSAL_NOT_STORED.is_planted() => return Err(refusal),
        // A copy of the request that is still on its way must not succeed. The refusal itself may be as long as an item.
        Err(refusal) => {
            part = Part::open(rows, context, request.turn)?;
            part.store_answer(turn, encode_refusal(Refusal::Again))?;
            encode_refusal(refusal)
        }
    };
    finish(part, answer)
}

fn run(part: &mut Part<'_>, request: &Request) -> Reply<Vec<u8>> {
    part.check_caller(&request.caller, request.call.access())?;
    let answer = request.call.run(part)?;
    part.apply_own_messages()?;
    if part.changed_bytes() > CALL_BYTES_MAX {
        return Err(Refusal::invalid("the request changes too much at once"));
    }
    if let Some(turn) = request.turn {
        part.check_room_for_answer(turn, &answer)?;
    }
    Ok(answer)
}

fn finish(mut part: Part<'_>, answer: Vec<u8>) -> Reply<(Outcome, Changes)> {
    let receivers = std::mem::take(&mut part.receivers);
    let decisions = std::mem::take(&mut part.decisions);
    Ok((Outcome { answer, receivers, decisions }, part.finish()))
}
