//! The state of a service as one ordered map on a volume. Pure: requests to the volume are data.
//!
//! A transaction changes a table in memory and is appended to a journal. From time to time the table is frozen and written
//! to a tree, which releases its part of the journal. The journal has results and not requests, so its replay is the same
//! for every service, and needs only memory.
//!
//! Invariants:
//! 1. A [`Ticket`] is reached only when everything before it is durable, and when the volume has carried out a request that
//!    was sent after it was drawn. A holder that was replaced therefore reaches no new ticket.
//! 2. [`Journal::durable_view`] shows nothing that a crash could undo.
//! 3. A replay gives a prefix of the transactions, each one whole, with all that were durable.
//! 4. A part of the ring is written again only after the tree has its content.

#![forbid(unsafe_code)]

pub mod bugs;
mod checkpoint;
mod date;
mod header;
mod journal;
mod record;
mod replay;
pub mod row_key;
mod rows;
mod table;
mod transaction;
mod view;

pub use checkpoint::Checkpoint;
pub use date::advance_date;
pub use header::{BLOCK_BYTES, Header, HeaderError, Kind, RING_OFFSET};
pub use journal::{Journal, Limits, Request, Round, Ticket};
pub use record::Position;
pub use replay::Replay;
pub use rows::{Direction, ReadError, Rows, Tree, Visit, scan_with_changes};
pub use transaction::{Changes, Transaction};
pub use view::View;
