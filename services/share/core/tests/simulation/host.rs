//! A host: its kernel, its agent with the memory file, and the system calls of its processes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use holdfast_attach_fuse::tree::{Answer, OpenFlags, Operation, Request as KernelRequest, WriteFlags};
use holdfast_attach_share::{Client, Key, Options};
use holdfast_testkit_random::Prng;
use holdfast_wire_share::file::{Attributes, Change, NewFile, Node, Query, RenameTarget, file_type};
use holdfast_wire_share::lock::{Lock, LockKind, Owner};
use holdfast_wire_share::message::{Request, SessionId};
use holdfast_wire_share::{Data, Errno, Name};

use crate::kernel::Kernel;

pub const VOLUME: u128 = 7;

pub struct Host {
    pub kernel: Rc<RefCell<Kernel>>,
    pub client: Client,
    options: Options,
    records: BTreeMap<Key, Bytes>,
    incoming: Option<KernelRequest>,
    /// Those that block in the kernel.
    notifications: Vec<(u64, Answer)>,
}

#[derive(Clone)]
pub struct Process {
    pub id: u64,
    pub kernel: Rc<RefCell<Kernel>>,
}

impl Host {
    pub fn new(number: usize, epoch: Option<u64>) -> Host {
        let options = Options {
            volume: VOLUME,
            host: format!("host-{number}"),
            epoch,
            cached_for: Duration::from_secs(1),
            has_acls: false,
        };
        let client = Client::new(options.clone(), SessionId((number as u128) << 64));
        let mut host = Host {
            kernel: Rc::default(),
            client,
            options,
            records: BTreeMap::new(),
            incoming: None,
            notifications: Vec::new(),
        };
        host.carry_out(None, true);
        host
    }

    pub fn read_request(&mut self) {
        self.incoming = self.kernel.borrow_mut().requests.pop_front();
        self.incoming.clone().into_iter().for_each(|request| self.client.on_kernel(request));
    }

    pub fn write_notifications(&mut self) {
        for (number, _) in
            self.notifications.extract_if(.., |(_, notification)| self.kernel.borrow_mut().notify(notification))
        {
            self.client.on_notified(number, true);
        }
    }

    /// Returns the requests for the server. With `killed`, the agent dies at some point, and the next one starts.
    pub fn carry_out(&mut self, killed: Option<&mut Prng>, all_records: bool) -> Vec<Request> {
        let (effects, steps) = (self.client.take_effects(all_records), killed.map(|prng| prng.below(4)));
        let reaches = |step| steps.is_none_or(|steps| steps >= step);
        if reaches(1) {
            effects.early_replies.into_iter().for_each(|reply| self.kernel.borrow_mut().reply(reply));
        }
        if reaches(2) {
            self.records.retain(|_, _| !all_records);
            for (key, bytes) in effects.records {
                match bytes {
                    Some(bytes) => self.records.insert(key, bytes),
                    None => self.records.remove(&key),
                };
            }
        }
        if reaches(3) {
            effects.replies.into_iter().for_each(|reply| self.kernel.borrow_mut().reply(reply));
        }
        if steps.is_none() {
            for (number, notification) in effects.notifications {
                if notification.may_block() {
                    self.notifications.push((number, notification));
                } else {
                    self.kernel.borrow_mut().notify(&notification);
                    self.client.on_notified(number, true);
                }
            }
            return effects.requests;
        }
        self.notifications.clear();
        self.client = Client::restore(self.options.clone(), self.records.clone(), self.kernel.borrow().now).unwrap();
        self.carry_out(None, false);
        self.incoming.clone().into_iter().for_each(|request| self.client.on_kernel(request));
        self.carry_out(None, false)
    }
}

pub fn name(text: &str) -> Name {
    Name::try_from(Data::from(text.as_bytes())).unwrap()
}

pub fn creation(text: &str, is_open: bool) -> Change {
    Change::Create {
        parent: Node::ROOT,
        name: name(text),
        file: NewFile { mode: file_type::REGULAR, is_open, ..NewFile::default() },
    }
}

pub fn renaming(from: &str, to: &str) -> Operation {
    let parent = Node::ROOT;
    Operation::Change(Change::Rename {
        parent,
        name: name(from),
        new_parent: parent,
        new_name: name(to),
        target: RenameTarget::Replace,
    })
}

impl Process {
    pub async fn call(&self, operation: Operation) -> Result<Answer, Errno> {
        let unique = self.kernel.borrow_mut().submit(operation);
        match poll_fn(|_| self.kernel.borrow_mut().take_answer(unique).map_or(Poll::Pending, Poll::Ready)).await {
            Answer::Error(errno) => Err(errno),
            answer => Ok(answer),
        }
    }

    pub async fn create(&self, text: &str, flags: OpenFlags) -> Result<u64, Errno> {
        let Answer::Created(_, opened) = self.call(Operation::Create { change: creation(text, true), flags }).await?
        else {
            panic!()
        };
        Ok(opened.handle)
    }

    /// Creates the file if it is missing.
    pub async fn open(&self, text: &str, appends: bool) -> u64 {
        let flags = OpenFlags { writes: true, appends, is_exclusive: false };
        loop {
            let query = Query::Lookup { parent: Node::ROOT, name: name(text) };
            let opened = match self.call(Operation::Query { query, size_max: None }).await {
                Ok(Answer::Entry(shown)) => {
                    match self.call(Operation::Open { node: shown.attributes.node, flags }).await {
                        Ok(Answer::Opened(opened)) => Ok(opened.handle),
                        other => Err(other.unwrap_err()),
                    }
                }
                _ => self.create(text, flags).await,
            };
            if opened != Err(Errno::STALE) {
                return opened.unwrap();
            }
        }
    }

    /// It uses the caches of the kernel.
    pub async fn status(&self, text: &str) -> Result<Attributes, Errno> {
        let cached = self.kernel.borrow().cached_name(&name(text));
        let query = match cached {
            Some(None) => return Err(Errno::NOENT),
            Some(Some(node)) if let Some(attributes) = self.kernel.borrow().cached_file(node) => return Ok(attributes),
            Some(Some(node)) => Query::Attributes { node },
            None => Query::Lookup { parent: Node::ROOT, name: name(text) },
        };
        match self.call(Operation::Query { query, size_max: None }).await? {
            Answer::Entry(shown) | Answer::Attributes(shown) => Ok(shown.attributes),
            _ => Err(Errno::NOENT),
        }
    }

    pub async fn read(&self, handle: u64) -> Result<String, Errno> {
        let Answer::Data(data) = self.call(Operation::Read { handle, offset: 0, length: 1 << 20 }).await? else {
            panic!()
        };
        Ok(String::from_utf8(data.to_vec()).unwrap())
    }

    /// Without an offset, it appends.
    pub async fn write(&self, handle: u64, offset: Option<u64>, text: &str) -> Result<(), Errno> {
        let (data, flags) =
            (Bytes::from(text.to_owned()), WriteFlags { appends: offset.is_none(), ..WriteFlags::default() });
        self.call(Operation::Write { handle, offset: offset.unwrap_or(0), data, flags }).await.map(drop)
    }

    pub fn locking(&self, handle: u64, kind: LockKind) -> Operation {
        Operation::Lock {
            handle,
            lock: Lock::whole_file(Owner { id: self.id, is_flock: false }, kind),
            waits: true,
            process: 0,
        }
    }

    pub fn flushing(&self, handle: u64) -> Operation {
        Operation::Flush { handle, owner: Owner { id: self.id, is_flock: false } }
    }

    pub async fn close(&self, handle: u64) -> Result<(), Errno> {
        let flushed = self.call(self.flushing(handle)).await;
        self.call(Operation::Release { handle }).await.and(flushed).map(drop)
    }

    pub async fn remove(&self, text: &str) -> Result<(), Errno> {
        self.call(Operation::Change(Change::Remove { parent: Node::ROOT, name: name(text), is_directory: false }))
            .await
            .map(drop)
    }
}
