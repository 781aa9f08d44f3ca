use std::cell::{Cell, RefCell};

use super::*;

const SIZE_BYTES: u64 = 16 * BLOCK_BYTES as u64;
/// More than a change or a recovery needs.
const FLUSHES_MAX: usize = 10;

/// A device that loses its power during a flush.
struct Twin {
    cached: RefCell<Vec<u8>>,
    durable: RefCell<Vec<u8>>,
    flushes_left: Cell<usize>,
}

impl Twin {
    fn new(content: &[u8], flushes: usize) -> Twin {
        Twin { cached: content.to_vec().into(), durable: content.to_vec().into(), flushes_left: flushes.into() }
    }

    /// The bits of `pattern` say, again for every three sectors, which of them have reached the device.
    fn after_crash(&self, pattern: u8) -> Vec<u8> {
        let mut content = self.durable.borrow().clone();
        for (number, (sector, cached)) in content.chunks_mut(512).zip(self.cached.borrow().chunks(512)).enumerate() {
            if (pattern >> (number % 3)) & 1 == 1 {
                sector.copy_from_slice(cached);
            }
        }
        content
    }
}

impl Medium for Twin {
    fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        Ok(self.cached.borrow()[at as usize..][..length].to_vec())
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.cached.borrow_mut()[at as usize..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        self.flushes_left.set(self.flushes_left.get().checked_sub(1).ok_or(io::ErrorKind::Interrupted)?);
        self.durable.replace(self.cached.borrow().clone());
        Ok(())
    }
}

fn blocks(fills: [u8; 16]) -> Vec<u8> {
    without_header(fills.map(|fill| [fill; BLOCK_BYTES]).concat())
}

fn without_header(mut content: Vec<u8>) -> Vec<u8> {
    content[HEADER_AT..][..HEADER_BYTES].fill(0);
    content
}

fn old() -> Vec<u8> {
    blocks([1, 2, 3, 4, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0])
}

fn new() -> Vec<u8> {
    blocks([6, 2, 7, 4, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 8, 0])
}

fn changes() -> Changes {
    [0, 2, 14].map(|block| block * BLOCK_BYTES).map(|at| (at as u64, new()[at..][..BLOCK_BYTES].to_vec())).into()
}

fn crashes() -> impl Iterator<Item = (usize, u8)> {
    (0..FLUSHES_MAX).flat_map(|flushes| (0..8).map(move |pattern| (flushes, pattern)))
}

#[test]
fn a_crash_at_any_step_of_a_change_and_of_its_recovery_leaves_the_old_content_or_the_new() {
    let old = old();
    let new = new();
    for (flushes, pattern) in crashes() {
        let first = Twin::new(&old, flushes);
        let is_applied = apply(&first, SIZE_BYTES, &changes()).is_ok();
        assert!(is_applied || flushes < FLUSHES_MAX - 1);
        let left = first.after_crash(pattern);
        for (later_flushes, later_pattern) in crashes() {
            let second = Twin::new(&left, later_flushes);
            let _ = roll_back(&second);
            let third = Twin::new(&second.after_crash(later_pattern), FLUSHES_MAX);
            roll_back(&third).unwrap();
            let content = without_header(third.durable.take());
            assert!(
                content == new || (content == old && !is_applied),
                "{flushes} {pattern} {later_flushes} {later_pattern}"
            );
        }
    }
}

#[test]
fn nothing_is_written_without_a_place_for_the_log_or_from_a_damaged_log_or_header() {
    let full = Twin::new(&blocks([1; 16]), 0);
    assert!(!apply(&full, SIZE_BYTES, &changes()).unwrap());

    let first = Twin::new(&old(), 4);
    apply(&first, SIZE_BYTES, &changes()).unwrap_err();
    assert!(is_interrupted(&first).unwrap());
    for at in (HEADER_AT..HEADER_AT + HEADER_BYTES).chain([5 * BLOCK_BYTES]) {
        let mut damaged = first.after_crash(1);
        damaged[at] ^= 1;
        let second = Twin::new(&damaged, FLUSHES_MAX);
        assert_eq!(roll_back(&second).is_err(), at > BLOCK_BYTES);
        assert!(second.cached.take() == damaged);
    }
}
