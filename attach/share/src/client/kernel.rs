//! Requests of the kernel become calls, or are answered at once.

use bytes::Bytes;
use holdfast_attach_fuse::tree::{Answer, Operation, Request as KernelRequest, WriteFlags};
use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Change, Node, Query, is_acl_name};
use holdfast_wire_share::lock::Owner;

use super::{Client, KernelReply, WRITE_OVERHEAD_BYTES};
use crate::state::{Call, Handle, Sequel, Work};

impl Client {
    /// The last request of a dead agent may be passed again.
    pub fn on_kernel(&mut self, KernelRequest { unique, operation }: KernelRequest) {
        if std::mem::replace(&mut self.state.head.last_unique, unique) == unique {
            return;
        }
        if let Err(errno) = self.accept(unique, operation) {
            self.effects.replies.push(KernelReply::new(unique, Answer::Error(errno)));
        }
    }

    fn accept(&mut self, unique: u64, operation: Operation) -> Result<(), Errno> {
        let (handle, work) = match operation {
            Operation::Answered(answer) => {
                self.effects.early_replies.push(KernelReply::new(unique, answer));
                return Ok(());
            }
            Operation::Forget(nodes) => {
                for node in nodes {
                    self.pages.on_forgotten(node);
                    self.special_files.pop(&node);
                }
                return Ok(());
            }
            Operation::Interrupt { unique } => {
                self.on_interrupt(unique);
                return Ok(());
            }
            Operation::Write { handle, offset, data, flags } => return self.write(unique, handle, offset, data, flags),
            // The kernel does not write the dirty pages of a mapping first, and the server would report holes there.
            Operation::Query { query: query @ Query::Seek { node, .. }, .. } if self.is_open_for_writing(node) => {
                (None, Work::DropPages { node, then: Sequel::Query(query) })
            }
            Operation::Query { query, size_max } => (None, Work::Query { query, size_max }),
            Operation::ChangeOpenFile { handle, .. }
                if self.state.handles.get(&handle).is_some_and(|handle| handle.is_broken) =>
            {
                return Err(Errno::IO);
            }
            Operation::Change(Change::SetXattr { name, .. }) if !self.options.has_acls && is_acl_name(&name) => {
                return Err(Errno::OPNOTSUPP);
            }
            Operation::Change(change) | Operation::ChangeOpenFile { change, .. } => {
                (None, Work::Change { change, opens: None })
            }
            Operation::Create { change, flags } => (None, Work::Change { change, opens: Some(flags) }),
            Operation::Open { node, flags } => {
                self.open_handle(unique, Handle::new(node, flags));
                (Some(unique), Work::Open)
            }
            Operation::Read { handle, offset, length } => {
                let node = self.node_of(handle)?;
                self.pages.on_read(node);
                let query = Query::Read { node, offset, length };
                (Some(handle), Work::Query { query, size_max: None })
            }
            Operation::Synchronize { handle } => (Some(handle), Work::Synchronize),
            Operation::Flush { handle, owner } => (Some(handle), Work::Flush { owner }),
            Operation::Release { handle } => (Some(handle), Work::Release),
            Operation::Lock { handle, lock, waits, process } => {
                self.take_owner(handle, lock.owner, process)?;
                (Some(handle), Work::Lock { lock, waits })
            }
            Operation::TestLock { handle, lock } => (Some(handle), Work::TestLock { lock }),
        };
        let handle = handle.map(|handle| Ok::<_, Errno>((handle, self.node_of(handle)?))).transpose()?;
        handle.into_iter().for_each(|(handle, node)| self.pages.on_handle_used(handle, node));
        let call = Call::new(Some(unique), handle, work);
        match self.answer_for_new_file(&call) {
            Some(answer) => self.reply(&call, answer),
            None => self.add_call(call, None),
        }
        Ok(())
    }

    fn write(&mut self, unique: u64, number: u64, offset: u64, data: Bytes, flags: WriteFlags) -> Result<(), Errno> {
        let handle = self.state.handles.get(&number).ok_or(Errno::BADF)?;
        if handle.is_broken {
            return Err(Errno::IO);
        }
        self.pages.on_write(handle.node, offset + data.len() as u64);
        // Only a handle that was opened to append has its writes whole and past the page cache.
        let offset = (!flags.appends || !handle.flags.appends).then_some(offset);
        let node = handle.node;
        if let Some(errno) = handle.write_error.filter(|_| !flags.is_from_cache) {
            self.state.handles.change(number).expect("found above").write_error = None;
            return Err(errno);
        }
        let waits = flags.is_synchronous || !self.may_write_behind(data.len());
        let length = data.len() as u32;
        self.add_call(Call::new(waits.then_some(unique), Some((number, node)), Work::Write { offset }), Some(data));
        if !waits {
            self.reply_to_write(unique, node, offset.is_none(), length);
        }
        Ok(())
    }

    /// The reply to an append raises the kernel's size of the file, and leaves its last page as it is.
    pub(super) fn reply_to_write(&mut self, unique: u64, node: Node, appends: bool, length: u32) {
        let answer = Answer::Length(length);
        if appends && self.pages.may_be_padded(node) {
            self.add_call(Call::new(Some(unique), None, Work::DropPages { node, then: Sequel::Reply(answer) }), None);
        } else {
            self.effects.replies.push(KernelReply::new(unique, answer));
        }
    }

    /// The kernel uses the owner of an open file again before it has sent that file's release, which must not end the new
    /// owner's locks.
    fn take_owner(&mut self, handle: u64, owner: Owner, process: u32) -> Result<(), Errno> {
        let node = self.node_of(handle)?;
        self.forget_owner(node, owner);
        // An unlock names no process.
        if process != 0 {
            self.lock_processes.insert((node, owner), process);
        }
        self.state.handles.change(handle).expect("found above").owners.insert(owner);
        Ok(())
    }

    /// It gets the next order.
    pub(super) fn add_call(&mut self, call: Call, payload: Option<Bytes>) {
        self.state.head.last_order += 1;
        let order = self.state.head.last_order;
        self.on_call_about_file(&call, payload.as_ref().map_or(0, Bytes::len));
        self.state.calls.insert(order, call);
        if let Some(payload) = payload {
            self.write_bytes += payload.len() + WRITE_OVERHEAD_BYTES;
            self.state.payloads.insert(order, payload);
        }
        self.enqueue(order);
    }

    fn is_open_for_writing(&self, node: Node) -> bool {
        self.handles_of.get(&node).into_iter().flatten().any(|number| self.state.handles[number].flags.writes)
    }

    fn node_of(&self, handle: u64) -> Result<Node, Errno> {
        self.state.handles.get(&handle).map(|handle| handle.node).ok_or(Errno::BADF)
    }
}
