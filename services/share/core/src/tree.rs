//! [`Tree`]: the file system below a server. ext4 implements it, and so does the model of the simulation.

use holdfast_wire_share::file::{Attributes, Change, NewFile, Node, Query};
use holdfast_wire_share::message::Answer;
use holdfast_wire_share::{Errno, Name};

/// After a crash, a tree shows the changes of names, attributes, sizes and records up to some point, in the order in which
/// they were made. Written data may be missing until its file is synced.
///
/// `EIO` and `EROFS` mean that the tree may have failed. A node that does not exist gives `ESTALE`, and so
/// may one that cannot be read: that error is passed on only after a commit.
pub trait Tree {
    type Commit: Commit;

    fn lookup(&mut self, parent: Node, name: &Name) -> Result<Attributes, Errno>;

    fn attributes(&mut self, node: Node) -> Result<Attributes, Errno>;

    fn has_acl(&mut self, node: Node) -> Result<bool, Errno>;

    /// Answers the queries for links, directories, holes, extended attributes and usage.
    fn query(&mut self, query: &Query) -> Result<Answer, Errno>;

    /// Makes any change but an append and an unnamed file. That of a name is one step. Any other can be repeated, and has
    /// no condition.
    fn change(&mut self, change: &Change) -> Result<(), Errno>;

    /// Leaves the file with another time of modification than it had.
    fn write(&mut self, node: Node, offset: u64, data: &[u8]) -> Result<(), Errno>;

    /// Creates a file that has only a hidden link.
    fn create_kept(&mut self, parent: Node, file: &NewFile) -> Result<Node, Errno>;

    /// Gives a file a hidden link, which its attributes count.
    fn keep(&mut self, node: Node) -> Result<(), Errno>;

    fn release(&mut self, node: Node) -> Result<(), Errno>;

    /// The files with a hidden link.
    fn kept(&mut self) -> Result<Vec<Node>, Errno>;

    /// `None` if it was never written.
    fn record(&mut self, index: usize) -> Result<Option<Vec<u8>>, Errno>;

    /// Needs no space if the record was written before.
    fn write_record(&mut self, index: usize, bytes: &[u8]) -> Result<(), Errno>;

    /// The commit makes all writes durable. A file for which `needs_time` is false may lose its time of modification. With
    /// the index of the record that was written last, it makes all other changes durable too.
    fn prepare_commit(
        &mut self,
        record: Option<usize>,
        needs_time: &dyn Fn(Node) -> bool,
    ) -> Result<Self::Commit, Errno>;
}

/// The wait for the volume. The tree may be read meanwhile, but not changed.
pub trait Commit {
    fn run(self) -> Result<(), Errno>;
}
