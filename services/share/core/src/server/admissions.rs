//! Which hosts may mount the share. Each call runs between two batches, and returns when its change is durable.

use holdfast_wire_share::file::{Query, Usage};
use holdfast_wire_share::message::{Answer, HOST_BYTES_MAX};

use super::{Failed, Server, checked};
use crate::record::{Admission, SESSIONS_MAX};
use crate::tree::Tree;

impl<T: Tree> Server<T> {
    /// In the order of their epochs.
    pub fn admissions(&self) -> Vec<Admission> {
        let mut admissions: Vec<Admission> = self.admissions.values().cloned().collect();
        admissions.sort_by_key(|admission| admission.epoch);
        admissions
    }

    pub fn connected_hosts(&self) -> Vec<String> {
        let sessions = self.connections.values().filter_map(|index| self.sessions[index].record.session.as_ref());
        sessions.map(|(_, host)| host.clone()).collect()
    }

    /// # Errors
    /// The tree has failed.
    pub fn usage(&mut self) -> Result<Option<Usage>, Failed> {
        Ok(if let Ok(Answer::Usage(usage)) = checked(self.tree.query(&Query::Usage))? { Some(usage) } else { None })
    }

    /// A host that is admitted with other access gets a new epoch. Nothing changes if its name is too long, or if
    /// [`SESSIONS_MAX`] others are admitted.
    ///
    /// # Errors
    /// The tree has failed.
    pub fn admit(&mut self, host: String, is_read_only: bool) -> Result<(), Failed> {
        match self.admissions.values().find(|admission| admission.host == host) {
            Some(admission) if admission.is_read_only == is_read_only => return Ok(()),
            Some(admission) => self.revoke(admission.epoch)?,
            None => {}
        }
        let free = (0..SESSIONS_MAX).find(|index| !self.admissions.contains_key(index));
        let Some(index) = free.filter(|_| host.len() <= HOST_BYTES_MAX) else { return Ok(()) };
        self.latest_epoch += 1;
        self.admissions.insert(index, Admission { host, epoch: self.latest_epoch, is_read_only });
        self.write_record(index)?;
        self.commit()
    }

    /// Ends the admission, and the session of its host with its locks.
    ///
    /// # Errors
    /// The tree has failed.
    pub fn revoke(&mut self, epoch: u64) -> Result<(), Failed> {
        let Some((index, admission)) = self.admissions.extract_if(.., |_, admission| admission.epoch == epoch).next()
        else {
            return Ok(());
        };
        // If a crash follows, the session falls silent and ends as any other.
        self.write_record(index)?;
        if let Some(session) = self.session_of(&admission.host) {
            self.end_session(session)?;
            self.answer_all_waiters()?;
        }
        self.commit()
    }
}
