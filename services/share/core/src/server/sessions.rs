//! Sessions begin, return on another connection, fall silent and end.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_wire_share::Errno;
use holdfast_wire_share::file::Node;
use holdfast_wire_share::lease::Item;
use holdfast_wire_share::message::{HOST_BYTES_MAX, Hello, Reply};

use super::leases::Leases;
use super::{Connection, Effect, Failed, SILENT_SECONDS_MAX, Server};
use crate::record::{Admission, FileFilter, Record, SESSIONS_MAX, Writes};
use crate::tree::Tree;

/// The most files that one host has open.
const OPEN_FILES_MAX: usize = 1 << 20;
const ENFILE: Errno = Errno(23);
/// Files without a name are kept for a silent session for at most this long.
const GONE_AFTER_SECONDS: u32 = 3600;

pub(super) struct Session {
    pub record: Record,
    /// It has reported its open files and locks since its last `Hello`.
    pub is_resumed: bool,
    pub open_files: BTreeSet<Node>,
    pub is_read_only: bool,
    pub leases: Leases,
    /// Unlike those in its record, they may not be durable yet.
    pub writes: Writes,
    /// The files with durable writes that its stored record does not count yet.
    pub unrecorded_files: BTreeSet<Node>,
    /// The files that it has locked since the last upkeep.
    pub recently_locked: FileFilter,
    /// The last [`Reply::Space`] on its connection.
    pub allowance_bytes: Option<u64>,
    /// Something has arrived in this second.
    is_heard: bool,
    silent_seconds: u32,
}

impl Session {
    pub fn new(record: Record, leases: Leases) -> Session {
        Session {
            leases,
            writes: record.synced_writes,
            unrecorded_files: BTreeSet::new(),
            recently_locked: FileFilter::default(),
            allowance_bytes: None,
            record,
            is_resumed: false,
            open_files: BTreeSet::new(),
            is_read_only: false,
            is_heard: false,
            silent_seconds: 0,
        }
    }

    pub fn is_silent(&self) -> bool {
        self.silent_seconds >= SILENT_SECONDS_MAX
    }

    pub fn is_gone(&self) -> bool {
        self.silent_seconds >= GONE_AFTER_SECONDS
    }

    pub fn may_have_open(&self, node: Node) -> bool {
        self.may_have_reported(node) || self.leases.may_have_opened(node)
    }

    /// Whether it has reported the file as open, or has not finished its report.
    pub fn may_have_reported(&self, node: Node) -> bool {
        !self.is_resumed || self.open_files.contains(&node)
    }

    pub fn on_heard(&mut self) {
        self.is_heard = true;
        self.silent_seconds = 0;
    }

    /// Returns whether the host may have so many files open. Those under leases can pass the limit.
    pub fn reopen(&mut self, node: Node) -> bool {
        self.open_files.insert(node);
        self.open_files.len() <= 2 * OPEN_FILES_MAX
    }

    pub fn open(&mut self, node: Node) -> Result<(), Errno> {
        if self.open_files.len() >= OPEN_FILES_MAX {
            return Err(ENFILE);
        }
        self.open_files.insert(node);
        Ok(())
    }
}

impl<T: Tree> Server<T> {
    /// To be called once a second, and not more often after a stall. Silence counts only while some session is heard: a
    /// server that was cut off itself must not blame the sessions that return a moment later than the first.
    pub fn on_second(&mut self) {
        self.hidden_links.end_grace(self.now);
        if !self.sessions.values().any(|session| session.is_heard) {
            return;
        }
        for session in self.sessions.values_mut() {
            if !std::mem::take(&mut session.is_heard) {
                session.silent_seconds = session.silent_seconds.saturating_add(1);
                self.has_silent_session |= session.silent_seconds == SILENT_SECONDS_MAX;
                if [SILENT_SECONDS_MAX, GONE_AFTER_SECONDS].contains(&session.silent_seconds) {
                    self.hidden_links.check_all();
                }
            }
        }
        self.needs_upkeep = true;
    }

    pub(super) fn on_hello(&mut self, connection: Connection, hello: Hello) -> Result<(), Failed> {
        let own = Some((hello.session, hello.host.clone()));
        let known = self.sessions.iter().find(|(_, session)| session.record.session == own).map(|(index, _)| *index);
        let is_named = |admission: &&Admission| Some(admission.epoch) == hello.epoch && admission.host == hello.host;
        let is_read_only = self.admissions.values().find(is_named).map(|admission| admission.is_read_only);
        let index = match known {
            _ if hello.volume != self.volume => Err(refused("this port serves another share".into())),
            _ if hello.host.len() > HOST_BYTES_MAX => Err(refused("the name of the host is too long".into())),
            _ if hello.epoch.is_some() && is_read_only.is_none() => Err(Reply::Revoked),
            Some(index) => Ok(index),
            None if hello.is_new => self.begin_session(hello)?,
            None => Err(Reply::Ended),
        };
        if let Ok(index) = index {
            self.connect(index, connection, is_read_only.unwrap_or(false));
        }
        self.batch.effects.push(Effect::Reply(connection, index.err().unwrap_or(Reply::Welcome)));
        Ok(())
    }

    pub(super) fn on_resumed(&mut self, index: usize) -> Result<(), Failed> {
        self.session_mut(index).is_resumed = true;
        self.hidden_links.check_all();
        self.answer_all_waiters()
    }

    /// The caller lets those go on that have waited for its locks.
    pub(super) fn end_session(&mut self, index: usize) -> Result<(), Failed> {
        // Its appends are noted in its record.
        if !self.batch.appends.is_empty() {
            self.commit()?;
        }
        self.disconnect(index);
        self.locks.remove_session(index);
        self.sessions.remove(&index);
        self.hidden_links.check_all();
        self.write_record(index)
    }

    pub(super) fn session_of(&self, host: &str) -> Option<usize> {
        let is_of_host = |session: &Session| session.record.session.as_ref().is_some_and(|(_, own)| own == host);
        self.sessions.iter().find(|(_, session)| is_of_host(session)).map(|(index, _)| *index)
    }

    /// The new session takes the place of its host's former one, a free place, or that of a silent one.
    fn begin_session(&mut self, hello: Hello) -> Result<Result<usize, Reply>, Failed> {
        let silent = || self.sessions.iter().find(|(_, session)| session.is_silent()).map(|(index, _)| *index);
        let free = || (0..SESSIONS_MAX).find(|index| !self.sessions.contains_key(index));
        let Some(index) = self.session_of(&hello.host).or_else(free).or_else(silent) else {
            return Ok(Err(refused(format!("{SESSIONS_MAX} hosts have the share mounted: unmount it on one of them"))));
        };
        self.end_session(index)?;
        let record = Record { volume: self.volume, session: Some((hello.session, hello.host)), ..Record::free(index) };
        self.sessions.insert(index, Session::new(record, Leases::new(None, Duration::ZERO)));
        self.write_record(index)?;
        Ok(Ok(index))
    }

    fn connect(&mut self, index: usize, connection: Connection, is_read_only: bool) {
        self.disconnect(index);
        self.locks.remove_session(index);
        self.connections.insert(connection, index);
        let leasing_connection = self.leasing_connections.get(&connection).copied();
        let session = self.session_mut(index);
        session.is_resumed = false;
        session.is_read_only = is_read_only;
        session.silent_seconds = 0;
        session.open_files.clear();
        session.allowance_bytes = None;
        session.leases = Leases::new(leasing_connection, session.leases.ends_at);
        match leasing_connection {
            Some(_) => self.recall(index, vec![Item::Everything]),
            None => self.recalls.remove_session(index),
        }
    }

    fn disconnect(&mut self, index: usize) {
        if let Some((&connection, _)) = self.connections.iter().find(|(_, session)| **session == index) {
            self.on_closed(connection);
            self.batch.effects.push(Effect::Close(connection));
        }
    }
}

fn refused(reason: String) -> Reply {
    Reply::Refused { reason }
}
