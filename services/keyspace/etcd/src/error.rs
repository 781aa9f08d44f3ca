//! [`Error`]: why a request fails.
//!
//! Clients match the text first and then the code, so both are those of `api/v3rpc/rpctypes/error.go` in etcd 3.7. Errors
//! that etcd does not have begin with `holdfast:`.

/// The status codes of gRPC that occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Unknown = 2,
    InvalidArgument = 3,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    #[error("etcdserver: key not found")]
    KeyNotFound,
    #[error("etcdserver: value is provided")]
    ValueProvided,
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    #[error("etcdserver: too large lease TTL")]
    LeaseTooLong,
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    #[error("etcdserver: user name already exists")]
    UserExists,
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    #[error("etcdserver: user name not found")]
    UserNotFound,
    #[error("etcdserver: role name already exists")]
    RoleExists,
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthenticationFailed,
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    #[error("etcdserver: authentication is not enabled")]
    AuthenticationNotEnabled,
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    #[error("etcdserver: invalid auth management")]
    InvalidAuthManagement,
    #[error("etcdserver: request timed out")]
    Timeout,
    /// Like a timeout, it leaves the fate of a write unknown.
    #[error("etcdserver: request timed out, possibly due to previous leader failure")]
    HolderLost,
    #[error("election: not leader")]
    NotLeader,
    #[error("election: no leader")]
    NoLeader,
    #[error("mutex: session is expired")]
    SessionExpired,
    #[error("\"leader\" field must be provided")]
    NoLeaderKey,
    #[error("holdfast: the response is too large; set a limit and read the range in pages, or delete it in parts")]
    ResponseTooLarge,
    #[error("holdfast: the request changes too many keys for one revision; delete the range in parts")]
    ChangeTooLarge,
    #[error("holdfast: the keyspace has too many leases; revoke some, or let keys share a lease")]
    TooManyLeases,
    #[error("holdfast: another snapshot or a check of the keyspace is under way; wait for its end")]
    SnapshotUnderWay,
    #[error(
        "holdfast: the server is short of memory; read, write or delete less at once, or give the servers more memory"
    )]
    NoMemory,
    #[error(
        "holdfast: the request was carried out, but the server is short of memory for its response; ask for less, or give the servers more memory"
    )]
    ResponseLost,
    #[error("holdfast: the import of a snapshot has not finished; wait for it, or import the snapshot again")]
    Importing,
    #[error("holdfast: {0}")]
    Invalid(String),
    #[error("holdfast: {0}")]
    Unsupported(&'static str),
    #[error("holdfast: {0}")]
    Storage(String),
    #[error("holdfast: a row of the keyspace is damaged; restore a snapshot or a backup")]
    Damaged,
    /// As another server has reported it.
    #[error("{text}")]
    Relayed { code: Code, text: String },
}

impl Code {
    pub fn of_number(number: u32) -> Code {
        let codes = [
            Code::InvalidArgument,
            Code::NotFound,
            Code::PermissionDenied,
            Code::ResourceExhausted,
            Code::FailedPrecondition,
            Code::OutOfRange,
            Code::Unimplemented,
            Code::Unavailable,
            Code::DataLoss,
            Code::Unauthenticated,
        ];
        codes.into_iter().find(|code| *code as u32 == number).unwrap_or(Code::Unknown)
    }
}

impl Error {
    pub fn code(&self) -> Code {
        match self {
            Error::EmptyKey
            | Error::KeyNotFound
            | Error::ValueProvided
            | Error::LeaseProvided
            | Error::TooManyOperations
            | Error::DuplicateKey
            | Error::InvalidSortOption
            | Error::RequestTooLarge
            | Error::UserEmpty
            | Error::RoleEmpty
            | Error::AuthenticationFailed
            | Error::PermissionNotGiven
            | Error::InvalidAuthManagement
            | Error::Invalid(_) => Code::InvalidArgument,
            Error::TooManyRequests
            | Error::NoMemory
            | Error::TooManyLeases
            | Error::SnapshotUnderWay
            | Error::NoSpace
            | Error::ResponseTooLarge
            | Error::ChangeTooLarge => Code::ResourceExhausted,
            Error::Compacted | Error::FutureRevision | Error::LeaseTooLong => Code::OutOfRange,
            Error::LeaseNotFound => Code::NotFound,
            Error::LeaseExists
            | Error::NoRootUser
            | Error::NoRootRole
            | Error::UserExists
            | Error::UserNotFound
            | Error::RoleExists
            | Error::RoleNotFound
            | Error::RoleNotGranted
            | Error::PermissionNotGranted
            | Error::AuthenticationNotEnabled => Code::FailedPrecondition,
            Error::PermissionDenied => Code::PermissionDenied,
            Error::InvalidToken => Code::Unauthenticated,
            Error::Timeout | Error::ResponseLost | Error::HolderLost | Error::Importing | Error::Storage(_) => {
                Code::Unavailable
            }
            Error::NotLeader | Error::NoLeader | Error::SessionExpired | Error::NoLeaderKey => Code::Unknown,
            Error::Unsupported(_) => Code::Unimplemented,
            Error::Damaged => Code::DataLoss,
            Error::Relayed { code, .. } => *code,
        }
    }

    /// The `cancel_reason` of a watcher that is refused for this. Clients compare it with how gRPC in Go prints a status.
    pub fn cancel_reason(&self) -> String {
        format!("rpc error: code = {:?} desc = {self}", self.code())
    }
}
