//! [`Journal`]: the records of a share's client, in a memory file that outlives the agent.
//!
//! | Offset | Bytes | Content |
//! |---|---|---|
//! | 0 | 8 | name and version of the format |
//! | 8 | 8 | offset of the first transaction, which has all records |
//! | 4096 | [`REQUEST_BYTES`] | where the kernel copies each request; its first four bytes are 0 if there is none |
//! | then | | transactions, to the end of the file |
//!
//! A transaction is its length (8 bytes) and its records: table (1), number (8), length (4; all ones removes the record) and
//! bytes. All numbers are little-endian. One that the file ends in has not happened. The file only grows, and what is before
//! the first transaction is a hole.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;

use bytes::{Buf, BufMut, Bytes};
use holdfast_attach_share::{Key, Records};
use memmap2::MmapMut;
use rustix::fs::{FallocateFlags, MemfdFlags};

use crate::sys;
use crate::unanswered::REQUEST_BYTES;

/// The kernel of such a mount leaves the umask to the agent, so an agent that knows only the former format must refuse it.
const FORMAT: [u8; 8] = *b"HFSHARE2";
/// It has the same layout.
const FORMER_FORMAT: [u8; 8] = *b"HFSHARE1";
const START_AT: u64 = 8;
const INCOMING_AT: usize = 4096;
const LOG_AT: u64 = (INCOMING_AT + REQUEST_BYTES) as u64;
const REMOVED: u32 = u32::MAX;
/// The transactions may be this much longer than three times the records. So at most a third of all bytes is written twice.
const SLACK_BYTES: u64 = 1 << 20;

pub(super) struct Journal {
    file: File,
    /// The file up to the transactions.
    memory: MmapMut,
    /// The transactions are `[start, end)`.
    start: u64,
    end: u64,
}

impl Journal {
    pub fn create(records: &Records) -> io::Result<OwnedFd> {
        let file = File::from(rustix::fs::memfd_create("holdfast-share", MemfdFlags::CLOEXEC)?);
        file.write_all_at(&[FORMAT, LOG_AT.to_le_bytes()].concat(), 0)?;
        file.write_all_at(&transaction(records), LOG_AT)?;
        Ok(file.into())
    }

    pub fn open(file: OwnedFd) -> io::Result<(Journal, BTreeMap<Key, Bytes>)> {
        let (file, mut header) = (File::from(file), [0; 16]);
        file.read_exact_at(&mut header, 0)?;
        let (start, length) = ((&header[8..]).get_u64_le(), file.metadata()?.len());
        if ![FORMAT, FORMER_FORMAT].iter().any(|format| header.starts_with(format))
            || !(LOG_AT..length).contains(&start)
        {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the memory file of the share has an unknown format",
            ));
        }
        let mut log = vec![0; (length - start) as usize];
        file.read_exact_at(&mut log, start)?;
        let (mut rest, mut records) = (&log[..], BTreeMap::new());
        while let Some((mut transaction, after)) = split_transaction(rest) {
            rest = after;
            while !transaction.is_empty() {
                let key = (transaction.try_get_u8()?, transaction.try_get_u64_le()?);
                match transaction.try_get_u32_le()? {
                    REMOVED => records.remove(&key),
                    bytes => records.insert(key, transaction.copy_to_bytes(transaction.len().min(bytes as usize))),
                };
            }
        }
        let end = length - rest.len() as u64;
        file.set_len(end)?;
        let mut memory = sys::map_start(&file, LOG_AT as usize)?;
        sys::make_resident(&mut memory[INCOMING_AT..]);
        Ok((Journal { file, memory, start, end }, records))
    }

    /// Whether the kernel of this mount knows ACLs.
    pub fn has_acls(&self) -> bool {
        self.memory.starts_with(&FORMAT)
    }

    /// The request that the agent before this one has read last.
    pub fn last_request(&self) -> Option<Bytes> {
        let incoming = &self.memory[INCOMING_AT..];
        incoming
            .get(..(&incoming[..4]).get_u32_le() as usize)
            .filter(|request| !request.is_empty())
            .map(Bytes::copy_from_slice)
    }

    /// Where the kernel copies the next request. What follows from the last one must be stored.
    pub fn incoming(&mut self) -> &mut [u8] {
        let incoming = &mut self.memory[INCOMING_AT..];
        incoming[..4].fill(0);
        incoming
    }

    /// Whether the next transaction should have all records, which take about this many bytes.
    pub fn needs_all_records(&self, record_bytes: usize) -> bool {
        self.end - self.start > 3 * record_bytes as u64 + SLACK_BYTES
    }

    pub fn store(&mut self, records: &Records, are_all: bool) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        let (transaction, offset) = (transaction(records), self.end);
        self.file.write_all_at(&transaction, offset)?;
        self.end += transaction.len() as u64;
        if are_all {
            self.file.write_all_at(&offset.to_le_bytes(), START_AT)?;
            // From the start of the page, which the last hole has left.
            let from = (self.start - self.start % 4096).max(LOG_AT);
            self.start = offset;
            rustix::fs::fallocate(
                &self.file,
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                from,
                offset - from,
            )?;
        }
        Ok(())
    }
}

fn transaction(records: &Records) -> Vec<u8> {
    let length: usize = records.iter().map(|(_, bytes)| 13 + bytes.as_ref().map_or(0, Bytes::len)).sum();
    let mut out = Vec::with_capacity(8 + length);
    out.put_u64_le(length as u64);
    for ((table, number), bytes) in records {
        out.put_u8(*table);
        out.put_u64_le(*number);
        out.put_u32_le(bytes.as_ref().map_or(REMOVED, |bytes| bytes.len() as u32));
        out.put_slice(bytes.as_deref().unwrap_or_default());
    }
    out
}

fn split_transaction(mut log: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = log.try_get_u64_le().ok()?;
    log.split_at_checked(length as usize)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn record(number: u64, bytes: Option<usize>) -> (Key, Option<Bytes>) {
        ((1, number), bytes.map(|length| vec![number as u8; length].into()))
    }

    fn left(journal: &Journal) -> Vec<u64> {
        Journal::open(journal.file.try_clone().unwrap().into())
            .unwrap()
            .1
            .into_keys()
            .map(|(_, number)| number)
            .collect()
    }

    #[test]
    fn a_transaction_that_was_cut_off_has_not_happened() {
        let (mut journal, _) = Journal::open(Journal::create(&vec![record(1, Some(3))]).unwrap()).unwrap();
        let (end, change) = (journal.end, vec![record(1, None), record(2, Some(5))]);
        for length in 0..transaction(&change).len() as u64 {
            journal.end = end;
            journal.store(&change, false).unwrap();
            assert_eq!(left(&journal), [2]);
            journal.file.set_len(end + length).unwrap();
            assert_eq!(left(&journal), [1]);
        }
    }

    #[test]
    fn memory_is_given_back() {
        let (mut journal, _) = Journal::open(Journal::create(&vec![record(0, Some(1))]).unwrap()).unwrap();
        for number in 1..200 {
            let are_all = journal.needs_all_records(100_000);
            journal.store(&vec![record(number - 1, None), record(number, Some(100_000))], are_all).unwrap();
        }
        assert_eq!(left(&journal), [199]);
        assert!(journal.file.metadata().unwrap().blocks() * 512 < LOG_AT + 2 * SLACK_BYTES);
    }
}
