//! All calls of the index, and what is the same for each: who may make it, its repetition, and the limit of the index.

use holdfast_service_journal::{Changes, ReadError, Rows};
use serde::{Deserialize, Serialize};

use crate::access::{DeleteKey, GetSecret, ListKeys, PutKey};
use crate::appended;
use crate::bodies::Locate;
use crate::buckets::{
    CreateBucket, DeleteBucket, DescribeBuckets, DropBucket, GetBucket, ListBuckets, PutBucket, SetVersioning,
};
use crate::compaction::{ListPieces, MovePieces, PlanCompaction};
use crate::deletions::DeleteObjects;
use crate::error::{Code, Error, Result};
use crate::gaps::NextGaps;
use crate::lifecycle::ApplyLifecycle;
use crate::listing::{ListObjects, ListUploads, ListVersions};
use crate::locks::SetObjectLock;
use crate::objects::{ChangeObject, GetObject, PrepareWrite, PutObject};
use crate::origin::{Caller, Circumstances};
use crate::quotas::{CountRows, SetLimits};
use crate::segments::{FreeSegments, ListDead, ListGenerations, SetDataVolume};
use crate::sessions::{EndSession, ListSessions, OpenSession, RenewSession, Turn};
use crate::settings::{ChangeSetting, GetConfiguration, GetPolicyStatus, PutConfiguration};
use crate::state::{Configure, GetStatus, SaveDate, UpgradeFormat};
use crate::store::{Context, Run, Store};
use crate::stored::{ConfigurationKind, encode};
use crate::trash::EmptyTrash;
use crate::uploads::{AbortUpload, CompleteUpload, CreateUpload, ListParts, PutPart};

/// No call reaches it within the limits of its arguments.
pub const CHANGES_BYTES_MAX: u64 = 8 << 20;
/// Room for the stored answer and the state.
const CALL_BYTES_MAX: u64 = CHANGES_BYTES_MAX - (1 << 20);

pub trait Call: Run + Into<AnyCall> {}

impl<C: Run + Into<AnyCall>> Call for C {}

#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub caller: Caller,
    /// Makes a change take effect once, however often it arrives.
    pub turn: Option<Turn>,
    pub call: AnyCall,
    #[serde(with = "appended")]
    pub circumstances: Option<Circumstances>,
}

/// Servers send the position of a variant, so a new one goes to the end.
macro_rules! calls {
    ($($call:ident: $effect:ident by $who:ident,)*) => {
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
            fn kind(&self) -> (Effect, Who) {
                match self {
                    $(AnyCall::$call(_) => (Effect::$effect, Who::$who),)*
                }
            }

            fn run(&self, store: &mut Store<'_>) -> Result<Vec<u8>> {
                match self {
                    $(AnyCall::$call(call) => call.run(store).map(|answer| encode(&Ok::<_, Error>(answer))),)*
                }
            }
        }
    };
}

#[derive(PartialEq, Eq)]
enum Effect {
    Read,
    Change,
}

#[derive(PartialEq, Eq)]
enum Who {
    /// The call checks the rights.
    Anybody,
    Server,
}

calls! {
    GetStatus: Read by Server,
    Configure: Change by Server,
    SaveDate: Change by Server,
    GetSecret: Read by Server,
    ListKeys: Read by Server,
    PutKey: Change by Server,
    DeleteKey: Change by Server,
    PutBucket: Change by Server,
    DropBucket: Change by Server,
    OpenSession: Change by Server,
    RenewSession: Change by Server,
    EndSession: Change by Server,
    ListSessions: Read by Server,
    SetDataVolume: Change by Server,
    ListDead: Read by Server,
    FreeSegments: Change by Server,
    ListGenerations: Read by Server,
    EmptyTrash: Change by Server,
    PlanCompaction: Read by Server,
    ListPieces: Read by Server,
    MovePieces: Change by Server,
    ApplyLifecycle: Change by Server,
    Locate: Read by Server,
    CreateBucket: Change by Anybody,
    DeleteBucket: Change by Anybody,
    GetBucket: Read by Anybody,
    ListBuckets: Read by Anybody,
    GetConfiguration: Read by Anybody,
    PutConfiguration: Change by Anybody,
    SetVersioning: Change by Anybody,
    SetObjectLock: Change by Anybody,
    PrepareWrite: Read by Anybody,
    PutObject: Change by Anybody,
    GetObject: Read by Anybody,
    ChangeObject: Change by Anybody,
    DeleteObjects: Change by Anybody,
    ListObjects: Read by Anybody,
    ListVersions: Read by Anybody,
    ListUploads: Read by Anybody,
    CreateUpload: Change by Anybody,
    PutPart: Change by Anybody,
    CompleteUpload: Change by Anybody,
    AbortUpload: Change by Anybody,
    ListParts: Read by Anybody,
    NextGaps: Read by Server,
    UpgradeFormat: Change by Server,
    SetLimits: Change by Server,
    CountRows: Change by Server,
    DescribeBuckets: Read by Server,
    ChangeSetting: Change by Anybody,
    GetPolicyStatus: Read by Anybody,
}

impl AnyCall {
    pub fn is_change(&self) -> bool {
        self.kind().0 == Effect::Change
    }
}

/// Returns the encoded `Result<Call::Answer>`, which may be given once the changes are durable.
///
/// # Errors
/// The rows cannot be read.
pub fn execute(
    rows: &dyn Rows,
    context: Context,
    request: &Request,
) -> std::result::Result<(Vec<u8>, Changes), ReadError> {
    match execute_once(rows, context, request) {
        Ok(outcome) => Ok(outcome),
        Err(Error { code: Code::IndexUnreadable, message }) => Err(ReadError(message)),
        Err(error) => Ok((encode(&Err::<(), _>(error)), Changes::default())),
    }
}

fn execute_once(rows: &dyn Rows, context: Context, request: &Request) -> Result<(Vec<u8>, Changes)> {
    let mut store = Store::open(rows, context, &request.caller, request.circumstances.as_ref())?;
    let Some(turn) = request.turn else { return Ok((run(&mut store, &request.call)?, store.finish())) };
    if let Some(answer) = store.begin_turn(turn)? {
        return Ok((answer, Changes::default()));
    }
    let answer = match run(&mut store, &request.call) {
        Ok(answer) => answer,
        Err(error) if error.code == Code::IndexUnreadable => return Err(error),
        // A refusal is stored too: a copy of the request that is still on its way must not succeed.
        Err(error) => {
            store = Store::open(rows, context, &request.caller, request.circumstances.as_ref())?;
            encode(&Err::<(), _>(error))
        }
    };
    store.end_turn(turn, &answer)?;
    Ok((answer, store.finish()))
}

fn run(store: &mut Store<'_>, call: &AnyCall) -> Result<Vec<u8>> {
    let is_server = *store.caller == Caller::Server;
    Code::AccessDenied.unless(is_server || call.kind().1 == Who::Anybody, "only servers make this call")?;
    let former_bytes = store.state.index_bytes;
    let quota = store.context.index_quota_bytes;
    let answer = call.run(store)?;
    // A deletion may add a delete marker, a lifecycle rule deletes too, and a policy or a block may withdraw rights.
    let is_remedy = match call {
        AnyCall::PutConfiguration(put) => matches!(put.kind, ConfigurationKind::Lifecycle | ConfigurationKind::Policy),
        _ => matches!(call, AnyCall::DeleteObjects(_) | AnyCall::ChangeSetting(_) | AnyCall::AbortUpload(_)),
    };
    let may_grow = is_server || is_remedy;
    if store.context.is_index_on_full_disks && store.state.index_bytes > former_bytes && !may_grow {
        return Err(Error::disks_full());
    }
    let limit = if is_remedy { quota + quota / 4 } else { quota };
    let has_room = is_server || store.state.index_bytes <= former_bytes.max(limit);
    let message = "the index of the store is full: raise `indexSize` of the S3Store or --index-size of `holdfast s3 set STORE`, \
                   or delete objects";
    Code::InsufficientStorage.unless(has_room, message)?;
    Code::InvalidRequest.unless(store.changed_bytes() <= CALL_BYTES_MAX, "the request changes too much at once")?;
    Ok(answer)
}
