//! The Bloom filter of a section, so that a key is hardly ever searched in a block that does not have it.
//!
//! With `low` and `high` as the halves of a key's XXH3, the key sets the bits `low + i * high` for `i` in `[0, 7)`, modulo
//! their number. Bit 0 is the lowest of the first byte.

use bytes::Bytes;
use twox_hash::XxHash3_64;

/// With these, about one in 300 missing keys passes.
const BITS_PER_KEY: usize = 12;
const PROBES: u64 = 7;

#[derive(Clone, Copy)]
pub(crate) struct KeyHash(u64);

impl KeyHash {
    pub fn of(key: &[u8]) -> KeyHash {
        KeyHash(XxHash3_64::oneshot(key))
    }

    pub fn may_be_in(self, filter: &[u8]) -> bool {
        self.bits(filter.len()).all(|bit| filter[bit / 8] & 1 << (bit % 8) != 0)
    }

    fn bits(self, filter_bytes: usize) -> impl Iterator<Item = usize> {
        let low = self.0 & u64::from(u32::MAX);
        let high = self.0 >> 32;
        (0..PROBES).filter_map(move |probe| ((low + probe * high) as usize).checked_rem(8 * filter_bytes))
    }
}

pub(crate) fn encode(hashes: &[KeyHash]) -> Bytes {
    let length = (hashes.len() * BITS_PER_KEY).div_ceil(8);
    let mut filter = vec![0; length];
    for bit in hashes.iter().flat_map(|hash| hash.bits(length)) {
        filter[bit / 8] |= 1 << (bit % 8);
    }
    filter.into()
}
