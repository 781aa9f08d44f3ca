//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A part carries out a change again that its gateway has repeated.
    TABLES_CHANGE_REPEATED,
    /// A late copy of a change that was refused can succeed.
    TABLES_REFUSAL_NOT_STORED,
    /// A message that arrives twice is applied twice.
    TABLES_MESSAGE_REPEATED,
    /// A part accepts messages from a holder that was replaced before the volumes were set back.
    TABLES_OPENING_UNCHECKED,
    /// Items move without their locks.
    TABLES_STEP_LEAVES_LOCKS,
    /// The receiver of items assumes that they are in all indexes.
    TABLES_STEP_FORGETS_VERSION,
    /// The receiver of items does not derive their rows for local indexes and expiry.
    TABLES_STEP_FORGETS_LOCAL_ROWS,
    /// A part forgets to whom it has given a range, for an owner from before that.
    TABLES_OUTDATED_OWNERS_LEARNT,
    /// A read does not wait for a transaction that may be committed.
    TABLES_READ_IGNORES_LOCK,
    /// A write changes an item that a transaction has locked.
    TABLES_WRITE_IGNORES_LOCK,
    /// A row of a global index gets the update that arrives last.
    TABLES_INDEX_LAST_WINS,
    /// A former owner applies the update of a global index itself.
    TABLES_INDEX_NOT_FORWARDED,
    /// A transaction is carried out again although its token is known.
    TABLES_TOKEN_FORGOTTEN,
    /// A restored store commits a transaction that its origin has cancelled.
    TABLES_INHERITED_TRANSACTION_COMMITS,
    /// Parts from snapshots of different times are served together.
    TABLES_CHANNELS_NOT_COMPARED,
}
