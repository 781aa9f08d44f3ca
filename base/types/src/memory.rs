//! Containers with which a request passes a process without allocating memory.
//!
//! | Piece | Use |
//! |---|---|
//! | [`QueueMap`] | the requests under way, by a number that rises |
//! | [`Arena`] | headers and other buffers that are made one after the other |
//! | [`recycle`] | lists of events and effects that are filled again in each turn |

mod arena;
mod queue_map;

pub use self::arena::Arena;
pub use self::queue_map::QueueMap;

/// Elements for which an empty container keeps memory: a turn with a deep queue has about as many.
const KEPT_MAX: usize = 128;

/// Empties a list for its next use. It keeps its memory, except what a rare burst has added.
pub fn recycle<T>(list: &mut Vec<T>) {
    list.clear();
    list.shrink_to(KEPT_MAX);
}
