//! Programs that fail if a change is lost, happens twice, or is seen out of order.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use holdfast_attach_fuse::tree::{OpenFlags, Operation};
use holdfast_wire_share::Errno;
use holdfast_wire_share::file::{Change, Node, RenameTarget};
use holdfast_wire_share::lock::LockKind;

use crate::host::{Process, creation, name};

pub const ROUNDS: usize = 6;
const EXCLUSIVE: OpenFlags = OpenFlags { writes: true, appends: false, is_exclusive: true };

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
        process.close(handle).await.unwrap();
        let (parent, target) = (Node::ROOT, RenameTarget::Replace);
        let rename = Change::Rename { parent, name: name(&new), new_parent: parent, new_name: name(&current), target };
        process.call(Operation::Change(rename)).await.unwrap();
        let handle = process.open(&current, false).await;
        assert_eq!(process.read(handle).await.unwrap(), format!("x{round}{round}xy"));
        process.close(handle).await.unwrap();
    }
}

/// Each removes the file that the others may have open.
pub async fn use_deleted_files(process: Process) {
    for round in 0..ROUNDS {
        let (handle, line) = (process.open("deleted", true).await, format!("<{} {round}>", process.id));
        assert!(matches!(process.remove("deleted").await, Ok(()) | Err(Errno::NOENT)));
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
