//! Requests of the kernel become calls, or are answered at once.

use bytes::Bytes;
use holdfast_attach_fuse::tree::{Answer, Operation, Request as KernelRequest, WriteFlags};
use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Node, Query};
use holdfast_wire_share::lock::{LockKind, Owner};
use holdfast_wire_share::message::Request;

use super::{Client, WRITE_BEHIND_BYTES, WRITE_OVERHEAD_BYTES};
use crate::state::{Call, Handle, Work};

impl Client {
    /// The last request of a dead agent may be passed again.
    pub fn on_kernel(&mut self, KernelRequest { unique, operation }: KernelRequest) {
        if std::mem::replace(&mut self.state.head.last_unique, unique) == unique {
            return;
        }
        if let Err(errno) = self.accept(unique, operation) {
            self.effects.replies.push((unique, Answer::Error(errno)));
        }
    }

    fn accept(&mut self, unique: u64, operation: Operation) -> Result<(), Errno> {
        let (handle, work) = match operation {
            Operation::Answered(answer) => {
                self.effects.early_replies.push((unique, answer));
                return Ok(());
            }
            Operation::Forget => return Ok(()),
            Operation::Interrupt { unique } => {
                self.on_interrupt(unique);
                return Ok(());
            }
            Operation::Write { handle, offset, data, flags } => return self.write(unique, handle, offset, data, flags),
            Operation::Query { query, size_max } => (None, Work::Query { query, size_max }),
            Operation::ChangeOpenFile { handle, .. }
                if self.state.handles.get(&handle).is_some_and(|handle| handle.is_broken) =>
            {
                return Err(Errno::IO);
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
                let query = Query::Read { node: self.node_of(handle)?, offset, length };
                (Some(handle), Work::Query { query, size_max: None })
            }
            Operation::Synchronize { handle } => (Some(handle), Work::Synchronize),
            Operation::Flush { handle, owner } => (Some(handle), Work::Flush { owner }),
            Operation::Release { handle } => (Some(handle), Work::Release),
            Operation::Lock { handle, lock, waits } => {
                self.take_owner(handle, lock.owner)?;
                (Some(handle), Work::Lock { lock, waits })
            }
            Operation::TestLock { handle, lock } => (Some(handle), Work::TestLock { lock }),
        };
        let handle = handle.map(|handle| Ok::<_, Errno>((handle, self.node_of(handle)?))).transpose()?;
        handle.into_iter().for_each(|(handle, node)| self.pages.on_handle_used(handle, node));
        self.add_call(Call { unique: Some(unique), handle, work, ticket: None, is_interrupted: false }, None);
        Ok(())
    }

    fn write(&mut self, unique: u64, number: u64, offset: u64, data: Bytes, flags: WriteFlags) -> Result<(), Errno> {
        let handle = self.state.handles.get(&number).ok_or(Errno::BADF)?;
        if handle.is_broken {
            return Err(Errno::IO);
        }
        // Only a handle that was opened to append has its writes whole and past the page cache.
        let (node, offset) = (handle.node, Some(offset).filter(|_| !flags.appends || !handle.flags.appends));
        if let Some(errno) = handle.write_error.filter(|_| !flags.is_from_cache) {
            self.state.handles.change(number).expect("found above").write_error = None;
            return Err(errno);
        }
        self.write_bytes += data.len() + WRITE_OVERHEAD_BYTES;
        let waits = flags.is_synchronous || self.write_bytes > WRITE_BEHIND_BYTES;
        if !waits {
            self.effects.replies.push((unique, Answer::Length(data.len() as u32)));
        }
        let (unique, handle, work) = (waits.then_some(unique), Some((number, node)), Work::Write { offset });
        self.add_call(Call { unique, handle, work, ticket: None, is_interrupted: false }, Some(data));
        Ok(())
    }

    /// The kernel uses the owner of an open file again before it has sent that file's release, which must not end the new
    /// owner's locks.
    fn take_owner(&mut self, handle: u64, owner: Owner) -> Result<(), Errno> {
        self.forget_owner(self.node_of(handle)?, owner);
        self.state.handles.change(handle).expect("found above").owners.insert(owner);
        Ok(())
    }

    fn add_call(&mut self, call: Call, payload: Option<Bytes>) {
        self.state.head.last_order += 1;
        let order = self.state.head.last_order;
        self.state.calls.insert(order, call);
        if let Some(payload) = payload {
            self.state.payloads.insert(order, payload);
        }
        self.enqueue(order);
    }

    /// A wait for a lock ends at once, and a query after a while. A change never ends without its answer.
    fn on_interrupt(&mut self, unique: u64) {
        let Some((&order, call)) = self.state.calls.iter().rfind(|(_, call)| call.unique == Some(unique)) else {
            return;
        };
        match call.work {
            Work::Lock { lock, .. } if lock.kind == LockKind::Unlock => return,
            Work::Lock { .. } if !self.progress.sent.contains_key(&order) => return self.withdraw(order),
            Work::Lock { .. } => self.effects.requests.push(Request::Cancel { id: order }),
            Work::Query { .. } | Work::Open | Work::TestLock { .. } => {}
            Work::Change { .. }
            | Work::Write { .. }
            | Work::Synchronize
            | Work::Flush { .. }
            | Work::Release
            | Work::DropPages { .. } => return,
        }
        self.state.calls.change(order).expect("found above").is_interrupted = true;
        self.interrupted_for.entry(order).or_default();
    }

    fn node_of(&self, handle: u64) -> Result<Node, Errno> {
        self.state.handles.get(&handle).map(|handle| handle.node).ok_or(Errno::BADF)
    }
}
