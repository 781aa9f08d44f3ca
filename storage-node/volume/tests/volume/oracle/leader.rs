//! The leader's side: admission of requests, and what its steps do.

use bytes::Bytes;
use holdfast_storage_node_volume::admission::TICKETS_PER_STAMP_MAX;
use holdfast_storage_node_volume::{AdmitError, Command, Step, Steps};
use holdfast_types::block::Error;
use holdfast_wire_protocol::session::Stamp;

use super::world::{Client, LogEntry, Meaning, Sent, World};
use super::{BLOCK, Check, ensure};

impl World {
    pub fn admit(&mut self, sent: usize) -> Check {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.tickets.insert(ticket, sent);
        let Sent { stamp, .. } = self.sent[sent];
        let operation = self.sent[sent].operation();
        let before = self.admission.len();
        let volume = &self.replicas[self.leader].volume;
        let steps = match self.admission.admit(volume, ticket, stamp, operation) {
            Ok(steps) => steps,
            Err(AdmitError::Busy) => {
                // Admission may only refuse a stamp for which the largest number of tickets waits already; the client
                // will repeat it.
                self.tickets.remove(&ticket);
                let waits = |(ticket, of): (&u64, &usize)| *of == sent && !self.completed.contains(ticket);
                let waiting = self.tickets.iter().filter(|pair| waits(*pair)).count();
                return ensure(waiting >= TICKETS_PER_STAMP_MAX, || format!("{stamp:?} refused behind {waiting}"));
            }
            Err(error) => return Err(format!("{stamp:?}: {error}")),
        };
        if self.admission.len() > before {
            self.admitted.push(ticket);
            self.first_tickets.push(ticket);
        }
        self.take(steps, false)
    }

    /// Adds an entry to the log without admission. It must not change anything: its session is closed, or it was
    /// applied before.
    pub fn log_straggler(&mut self, nth: usize) {
        let leader = &self.replicas[self.leader].volume;
        let harmless = |sent: &&Sent| {
            let Stamp { session, sequence, .. } = sent.stamp;
            sent.start.is_multiple_of(BLOCK)
                && sent.fill.len().is_multiple_of(BLOCK)
                && (session < leader.session() || self.oracle.effective.contains(&(session, sequence)))
        };
        let stragglers: Vec<Sent> = self.sent.iter().filter(harmless).cloned().collect();
        if stragglers.is_empty() {
            return;
        }
        let sent = &stragglers[nth % stragglers.len()];
        let checksums = sent.fill.chunks(BLOCK).map(holdfast_types::block::checksum).collect();
        let command = Command::Write { stamp: sent.stamp, first_block: (sent.start / BLOCK) as u64, checksums };
        let index = self.sent.iter().position(|other| other.stamp == sent.stamp).expect("it was sent");
        self.log.push(LogEntry {
            header: command.encode(),
            payload: Bytes::from(sent.fill.clone()),
            meaning: Meaning::Request { sent: index },
            request: None,
        });
    }

    pub fn answer_read(&mut self, at: usize, failed: bool) -> Check {
        let (read, first, count, early) = self.reads.remove(at);
        let late = || Bytes::copy_from_slice(&self.replicas[self.leader].bytes[first * BLOCK..(first + count) * BLOCK]);
        let result = if failed { Err(Error::Corrupt) } else { Ok(early.unwrap_or_else(late)) };
        let steps = self.admission.on_read(read, result);
        self.take(steps, false)
    }

    pub fn take(&mut self, steps: Steps<u64>, reply_lost: bool) -> Check {
        for step in steps {
            match step {
                Step::Propose { request, header, payload } => {
                    let ticket = self.first_tickets[request as usize];
                    let sent = self.tickets[&ticket];
                    for earlier in self.admitted.iter().take_while(|earlier| **earlier != ticket) {
                        let open = !self.proposed.contains(earlier) && !self.finished.contains(earlier);
                        let overlaps = self.sent[self.tickets[earlier]].overlaps_blocks_of(&self.sent[sent]);
                        ensure(!open || !overlaps, || format!("ticket {ticket} overtakes {earlier}"))?;
                    }
                    if std::mem::take(&mut self.refuse_next) {
                        self.finished.insert(ticket);
                        let steps = self.admission.on_refused(request, Error::NoSpace);
                        self.take(steps, false)?;
                        continue;
                    }
                    ensure(self.proposed.insert(ticket), || format!("ticket {ticket} proposed twice"))?;
                    let meaning = Meaning::Request { sent };
                    self.log.push(LogEntry { header, payload, meaning, request: Some(request) });
                }
                Step::Read { read, first_block, count } => {
                    let (first, count) = (first_block as usize, count as usize);
                    let bytes = &self.replicas[self.leader].bytes[first * BLOCK..(first + count) * BLOCK];
                    let early = read.is_multiple_of(2).then(|| Bytes::copy_from_slice(bytes));
                    self.reads.push((read, first, count, early));
                }
                Step::Complete { ticket, result } => {
                    self.finished.insert(ticket);
                    ensure(self.completed.insert(ticket), || format!("ticket {ticket} completed twice"))?;
                    let sent = self.tickets[&ticket];
                    self.complete(sent, result, reply_lost)?;
                }
            }
        }
        Ok(())
    }

    fn complete(&mut self, sent: usize, result: Result<(), Error>, reply_lost: bool) -> Check {
        let Stamp { epoch, session, sequence, .. } = self.sent[sent].stamp;
        match result {
            Ok(()) => {
                let effective = self.oracle.effective.contains(&(session, sequence));
                ensure(effective, || format!("{:?} was acknowledged without effect", self.sent[sent].stamp))?;
            }
            Err(Error::Fenced) => {
                ensure(self.oracle.current != Some((epoch, session)), || {
                    format!("a request of {session:?} was fenced while the session is open")
                })?;
                let client = &mut self.clients[self.sent[sent].client];
                if client.session == Some((epoch, session)) && !reply_lost {
                    *client = Client::default();
                }
            }
            Err(Error::Unavailable) => {
                let mark = self.oracle.marks.get(&session).copied().unwrap_or(1);
                ensure(sequence < mark, || format!("sequence {sequence} is not below the mark {mark}"))?;
            }
            // The read of an edge block failed or the log refused the entry; a repeated request may still succeed.
            Err(Error::Corrupt | Error::NoSpace) => {}
            Err(error) => return Err(format!("{:?}: {error}", self.sent[sent].stamp)),
        }
        self.sent[sent].answered |= !reply_lost;
        Ok(())
    }
}
