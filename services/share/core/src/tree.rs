//! [`Tree`]: the file system below a server. ext4 implements it, and so does the model of the simulation.

use holdfast_wire_share::file::{Attributes, Change, Node, Query};
use holdfast_wire_share::message::Answer;
use holdfast_wire_share::{Errno, Name};

/// After a crash, a tree shows the changes of names, attributes, sizes and records up to some point, in the order in which
/// they were made. Written data may be missing until its file is synced.
///
/// `EIO` and `EROFS` mean that the tree may have failed. A node that does not exist gives `ESTALE`, and so
/// may one that cannot be read: that error is passed on only after a commit.
pub trait Tree {
    fn lookup(&mut self, parent: Node, name: &Name) -> Result<Attributes, Errno>;

    fn attributes(&mut self, node: Node) -> Result<Attributes, Errno>;

    /// Answers the queries for links, directories, extended attributes and usage.
    fn query(&mut self, query: &Query) -> Result<Answer, Errno>;

    /// Makes any change but an append. That of a name is one step. Any other can be repeated, and has no condition.
    fn change(&mut self, change: &Change) -> Result<(), Errno>;

    /// Leaves the file with another time of modification than it had.
    fn write(&mut self, node: Node, offset: u64, data: &[u8]) -> Result<(), Errno>;

    /// Makes all writes durable. A file for which `needs_time` is false may lose its time of modification.
    fn sync_files(&mut self, needs_time: &dyn Fn(Node) -> bool) -> Result<(), Errno>;

    /// Gives a file a hidden link, which its attributes count.
    fn keep(&mut self, node: Node) -> Result<(), Errno>;

    fn release(&mut self, node: Node) -> Result<(), Errno>;

    /// The files with a hidden link.
    fn kept(&mut self) -> Result<Vec<Node>, Errno>;

    /// `None` if it was never written.
    fn record(&mut self, index: usize) -> Result<Option<Vec<u8>>, Errno>;

    /// Needs no space if the record was written before.
    fn write_record(&mut self, index: usize, bytes: &[u8]) -> Result<(), Errno>;

    /// Makes the last change of this record durable, and with it all changes before.
    fn commit(&mut self, index: usize) -> Result<(), Errno>;
}
