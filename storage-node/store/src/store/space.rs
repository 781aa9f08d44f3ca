//! What the store's owner asks and sets about the space of the disk.

use holdfast_types::id::GroupId;

use crate::chunk::Need;
use crate::group::{Footprint, Headroom, Promise, SpaceAvailable, SpaceLeft};
use crate::store::Store;

impl Store {
    /// Whether there would be space for an entry that is not in the log yet, after other proposed entries that need
    /// `proposed` blocks.
    pub fn space_for(&mut self, group: GroupId, proposed: u64, need: Need) -> SpaceAvailable {
        let space = if self.lacks_space_below() && !need.frees_space {
            SpaceAvailable::Never
        } else if self.chunks.has_space_for_new(group, proposed, need) {
            SpaceAvailable::Now
        } else if self.chunks.may_get_space_for(group, need) {
            SpaceAvailable::Later
        } else {
            SpaceAvailable::Never
        };
        self.process_events();
        space
    }

    /// Reserves the space that a recovered record needs beside its payload, which open cannot determine.
    pub fn reserve_recovered_footprint(&mut self, group: GroupId, index: u64, footprint: Footprint) {
        self.chunks.reserve_recovered_footprint(group, index, footprint);
    }

    /// See [`Chunks::end_unused_reservation`](crate::chunk::Chunks::end_unused_reservation).
    pub fn end_unused_reservation(&mut self, group: GroupId, index: u64) {
        self.chunks.end_unused_reservation(group, index);
    }

    /// See [`Chunks::held_bytes`](crate::chunk::Chunks::held_bytes).
    pub fn held_bytes(&self, group: GroupId) -> u64 {
        self.chunks.held_bytes(group)
    }

    /// See [`Chunks::usable_bytes`](crate::chunk::Chunks::usable_bytes).
    pub fn usable_bytes(&self) -> u64 {
        self.chunks.usable_bytes()
    }

    /// See [`Chunks::is_full`](crate::chunk::Chunks::is_full).
    pub fn is_full(&self) -> bool {
        self.lacks_space_below() || self.chunks.is_full()
    }

    /// See [`Chunks::set_leaderless`](crate::chunk::Chunks::set_leaderless).
    pub fn set_leaderless(&mut self, group: GroupId, is_leaderless: bool) {
        self.chunks.set_leaderless(group, is_leaderless);
    }

    /// See [`Chunks::set_headroom`](crate::chunk::Chunks::set_headroom).
    pub fn set_headroom(&mut self, group: GroupId, headroom: Headroom) {
        self.chunks.set_headroom(group, headroom);
    }

    /// See [`Chunks::set_full`](crate::chunk::Chunks::set_full).
    pub fn set_full(&mut self, full: bool) {
        self.chunks.set_full(full);
    }

    /// See [`Chunks::blocks_for_new`](crate::chunk::Chunks::blocks_for_new).
    pub fn blocks_for_new(&mut self) -> u64 {
        if self.lacks_space_below() { 0 } else { self.chunks.blocks_for_new() }
    }

    /// See [`Chunks::keep_promises`](crate::chunk::Chunks::keep_promises).
    pub fn keep_promises(&mut self, is_enabled: bool) {
        self.chunks.keep_promises(is_enabled);
    }

    /// Replaces what the group is promised. This is not stored.
    pub fn promise(&mut self, group: GroupId, promise: Promise) {
        self.chunks.promise(group, promise);
    }

    /// See [`Chunks::promise_left`](crate::chunk::Chunks::promise_left).
    pub fn promise_left(&self, group: GroupId, needed_blocks: u64) -> SpaceLeft {
        self.chunks.promise_left(group, needed_blocks)
    }

    /// See [`Chunks::spare_left`](crate::chunk::Chunks::spare_left).
    pub fn spare_left(&mut self) -> SpaceLeft {
        if self.failed { SpaceLeft::UNLIMITED } else { self.chunks.spare_left() }
    }

    /// See [`Chunks::is_promise_used_up`](crate::chunk::Chunks::is_promise_used_up).
    pub fn is_promise_used_up(&self, group: GroupId) -> bool {
        self.chunks.is_promise_used_up(group)
    }

    /// See [`Chunks::is_spare_used_up`](crate::chunk::Chunks::is_spare_used_up).
    pub fn is_spare_used_up(&self) -> bool {
        self.chunks.is_spare_used_up()
    }

    /// See [`Chunks::request_write_back`](crate::chunk::Chunks::request_write_back).
    pub fn request_write_back(&mut self, group: GroupId) {
        self.chunks.request_write_back(group);
    }
}
