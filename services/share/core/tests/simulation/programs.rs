//! Programs that fail if a change is lost, happens twice, or is seen out of order.

use std::assert_matches;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use holdfast_attach_fuse::tree::{Answer, OpenFlags, Operation};
use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Change, NewAttributes};
use holdfast_wire_share::lock::LockKind;

use crate::host::{Process, creation, renaming};

pub const ROUNDS: usize = 6;
pub const EXCLUSIVE: OpenFlags = OpenFlags { writes: true, appends: false, is_exclusive: true };

/// All append to one log, and what each has read of it stays there.
pub async fn append_lines(process: Process) {
    let (handle, mut seen) = (process.open("log", true).await, String::new());
    for round in 0..ROUNDS {
        let line = format!("{} {round}\n", process.id);
        process.write(handle, None, &line).await.unwrap();
        if round % 3 == 2 {
            let log = process.read(handle).await.unwrap();
            assert!(log.starts_with(&seen) && log.contains(&line), "{log:?} after {seen:?}");
            seen = log;
        }
    }
    process.close(handle).await.unwrap();
}

/// Writes a new file in parts, and renames it over the former.
pub async fn replace_files(process: Process) {
    let (new, current) = (format!("{}.new", process.id), format!("{}.current", process.id));
    for round in 0..ROUNDS {
        let handle = process.create(&new, EXCLUSIVE).await.unwrap();
        for (offset, part) in [(0, "xx"), (2, "xx"), (1, &format!("{round}{round}")), (4, "y")] {
            process.write(handle, Some(offset), part).await.unwrap();
        }
        let node = process.status(&new).await.unwrap().node;
        let owner = NewAttributes { user: Some(1 + round as u32), ..NewAttributes::default() };
        process.call(Operation::Change(Change::SetAttributes { node, new: owner })).await.unwrap();
        process.close(handle).await.unwrap();
        process.call(renaming(&new, &current)).await.unwrap();
        assert_eq!(Some(process.status(&current).await.unwrap().user), owner.user);
        let handle = process.open(&current, false).await;
        assert_eq!(process.read(handle).await.unwrap(), format!("x{round}{round}xy"));
        process.close(handle).await.unwrap();
    }
}

/// Each removes the file that the others may have open.
pub async fn use_deleted_files(process: Process) {
    for round in 0..ROUNDS {
        let (handle, line) = (process.open("deleted", true).await, format!("<{} {round}>", process.id));
        assert_matches!(process.remove("deleted").await, Ok(()) | Err(Errno::NOENT));
        process.write(handle, None, &line).await.unwrap();
        assert_eq!(process.read(handle).await.unwrap().matches(&line).count(), 1);
        process.close(handle).await.unwrap();
    }
}

pub async fn count_under_lock(process: Process) {
    for round in 0..ROUNDS {
        let handle = process.open("counter", false).await;
        process.call(process.locking(handle, LockKind::Write)).await.unwrap();
        let count = process.read(handle).await.unwrap().parse().unwrap_or(0);
        process.write(handle, Some(0), &format!("{:04}", count + 1)).await.unwrap();
        if round % 2 == 0 {
            process.call(process.locking(handle, LockKind::Unlock)).await.unwrap();
        }
        process.close(handle).await.unwrap();
    }
}

/// A name is a lock: one that was created twice or removed twice lets two in, or none.
pub async fn lock_by_name(process: Process, is_held: Rc<Cell<bool>>) {
    for _ in 0..ROUNDS {
        while let Err(errno) = process.call(Operation::Change(creation("lock", false))).await {
            assert_eq!(errno, Errno::EXIST);
        }
        assert!(!is_held.replace(true));
        process.close(process.open("counter", false).await).await.unwrap();
        is_held.set(false);
        process.remove("lock").await.unwrap();
    }
}

/// The last size of the file `published`.
const PUBLISHED_BYTES: u64 = 4 * ROUNDS as u64;

/// Makes a file one byte longer at a time, by appends and by renames of a file that is still open.
pub async fn publish(process: Process, size_bytes: Rc<Cell<u64>>) {
    while size_bytes.get() < PUBLISHED_BYTES {
        let replaces = size_bytes.get().is_multiple_of(2);
        let handle = process.open(if replaces { "draft" } else { "published" }, !replaces).await;
        if replaces {
            for offset in 0..=size_bytes.get() {
                process.write(handle, Some(offset), "x").await.unwrap();
            }
            process.call(renaming("draft", "published")).await.unwrap();
        } else {
            process.write(handle, None, "x").await.unwrap();
        }
        process.close(handle).await.unwrap();
        size_bytes.update(|bytes| bytes + 1);
    }
}

/// It sees every change that has returned on another host, and none that is taken back.
pub async fn watch(process: Process, size_bytes: Rc<Cell<u64>>) {
    let mut seen_bytes = 0;
    while seen_bytes < PUBLISHED_BYTES {
        let least_bytes = size_bytes.get().max(seen_bytes);
        seen_bytes = match process.status("published").await {
            // The kernel resolves the name again.
            Err(Errno::STALE) => continue,
            status => status.map_or(0, |attributes| attributes.size_bytes),
        };
        assert!(seen_bytes >= least_bytes, "{seen_bytes} bytes are shown after {least_bytes}");
        process.call(Operation::Answered(Answer::Done)).await.unwrap();
    }
}

pub async fn check_totals(process: Process, total: usize) {
    assert_eq!(process.read(process.open("counter", false).await).await.unwrap().parse(), Ok(total));
    let (log, mut next_rounds) = (process.read(process.open("log", false).await).await.unwrap(), BTreeMap::new());
    for (id, round) in log.lines().map(|line| line.split_once(' ').unwrap()) {
        let next_round = next_rounds.entry(id).or_insert(0);
        assert_eq!(round.parse(), Ok(*next_round), "{log}");
        *next_round += 1;
    }
    assert_eq!(log.lines().count(), total);
}
