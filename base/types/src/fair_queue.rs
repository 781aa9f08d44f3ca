//! [`FairQueue`]: the messages of several streams that wait for one connection.
//!
//! The streams get equal shares of its bytes. The next message is the one that would end first if all streams sent at the same
//! rate, so a short message of a stream that sends little precedes the long ones of others. The messages of one stream keep
//! their order.

use std::collections::{BTreeMap, VecDeque};

pub struct FairQueue<S, M> {
    /// Only streams with messages.
    streams: BTreeMap<S, StreamQueue<M>>,
    /// Each stream by its turn: the bytes that it will have sent with its first message. Of equal turns, the one with the
    /// lower ticket is first.
    turns: BTreeMap<(u64, u64), S>,
    /// Counts the turns that were given out.
    tickets: u64,
    /// A stream that begins to wait counts its bytes from here.
    present_turn: u64,
    message_count: usize,
    bytes: usize,
}

struct StreamQueue<M> {
    /// Each with its bytes.
    messages: VecDeque<(M, usize)>,
    bytes: usize,
}

impl<S, M> Default for FairQueue<S, M> {
    fn default() -> FairQueue<S, M> {
        FairQueue {
            streams: BTreeMap::new(),
            turns: BTreeMap::new(),
            tickets: 0,
            present_turn: 0,
            message_count: 0,
            bytes: 0,
        }
    }
}

impl<S: Copy + Ord, M> FairQueue<S, M> {
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    pub fn len(&self) -> usize {
        self.message_count
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn bytes_of(&self, stream: S) -> usize {
        self.streams.get(&stream).map_or(0, |queue| queue.bytes)
    }

    pub fn messages_of(&self, stream: S) -> impl Iterator<Item = &M> {
        self.streams.get(&stream).into_iter().flat_map(|queue| &queue.messages).map(|(message, _)| message)
    }

    /// `bytes`: how much of the connection the message takes, which is more than nothing.
    pub fn push(&mut self, stream: S, message: M, bytes: usize) {
        let queue = self.streams.entry(stream).or_insert_with(|| StreamQueue { messages: VecDeque::new(), bytes: 0 });
        queue.messages.push_back((message, bytes));
        queue.bytes += bytes;
        if queue.messages.len() == 1 {
            self.give_turn(stream, self.present_turn + bytes as u64);
        }
        self.message_count += 1;
        self.bytes += bytes;
        self.assert_invariants();
    }

    /// The message that [`FairQueue::take`] would return.
    pub fn front(&self) -> Option<&M> {
        self.messages_of(*self.turns.values().next()?).next()
    }

    pub fn take(&mut self) -> Option<(S, M)> {
        let ((turn, _), stream) = self.turns.pop_first()?;
        assert!(turn >= self.present_turn, "turns only advance");
        let queue = self.streams.get_mut(&stream).expect("a stream with a turn has messages");
        let (message, bytes) = queue.messages.pop_front().expect("a stream with a turn has messages");
        queue.bytes -= bytes;
        self.message_count -= 1;
        self.bytes -= bytes;
        if let Some(&(_, next_bytes)) = queue.messages.front() {
            self.present_turn = self.present_turn.max(turn - bytes as u64);
            self.give_turn(stream, turn + next_bytes as u64);
        } else {
            self.streams.remove(&stream);
            // Otherwise a stream with one short message at a time would always come first.
            self.present_turn = turn;
        }
        self.assert_invariants();
        Some((stream, message))
    }

    fn give_turn(&mut self, stream: S, turn: u64) {
        self.tickets += 1;
        self.turns.insert((turn, self.tickets), stream);
    }

    fn assert_invariants(&self) {
        assert_eq!(self.streams.len(), self.turns.len(), "each stream has one turn");
        assert_eq!(self.streams.is_empty(), self.bytes == 0, "only messages are counted");
        debug_assert_eq!(self.streams.values().map(|queue| queue.bytes).sum::<usize>(), self.bytes);
    }
}
