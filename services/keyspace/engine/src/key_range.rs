//! [`KeyRange`]: the keys that a request names.

use bytes::Bytes;

/// `[start, end)`. Without an end, all keys from `start` on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    pub start: Bytes,
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// From the fields `key` and `range_end`. It copies them, so that it does not keep a whole request in memory.
    pub fn new(key: &[u8], range_end: &[u8]) -> KeyRange {
        let end = match range_end {
            [] => Some([key, &[0]].concat().into()),
            [0] => None,
            end => Some(Bytes::copy_from_slice(end)),
        };
        KeyRange { start: Bytes::copy_from_slice(key), end }
    }

    pub fn single(key: &[u8]) -> KeyRange {
        KeyRange::new(key, &[])
    }

    pub fn all() -> KeyRange {
        KeyRange { start: Bytes::new(), end: None }
    }

    pub fn with_prefix(prefix: &[u8]) -> KeyRange {
        let raised = |last: usize| [&prefix[..last], &[prefix[last] + 1]].concat().into();
        KeyRange {
            start: Bytes::copy_from_slice(prefix),
            end: prefix.iter().rposition(|byte| *byte < u8::MAX).map(raised),
        }
    }

    pub fn bytes(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, Bytes::len)
    }

    pub fn is_single(&self) -> bool {
        self.end.as_ref().and_then(|end| end.strip_suffix(&[0])) == Some(&self.start)
    }

    pub fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_ref().is_none_or(|end| *key < **end)
    }

    /// Whether these ranges, which are sorted, together have all its keys.
    pub fn is_covered_by(&self, ranges: &[KeyRange]) -> bool {
        let mut uncovered = &self.start;
        for range in ranges {
            match &range.end {
                _ if !range.contains(uncovered) => {}
                Some(end) if self.contains(end) => uncovered = end,
                Some(_) | None => return true,
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_covered_by_neighbours_but_not_across_a_gap_or_by_its_first_key() {
        let ranges = [KeyRange::new(b"a", b"c"), KeyRange::new(b"c", b"e"), KeyRange::single(b"f")];
        let is_covered = |key: &[u8], end: &[u8]| KeyRange::new(key, end).is_covered_by(&ranges);
        assert!(is_covered(b"b", b"e") && is_covered(b"f", b""));
        assert!(
            !is_covered(b"b", b"f") && !is_covered(b"e", b"") && !is_covered(b"f", b"\0") && !is_covered(b"f", b"g")
        );
    }

    #[test]
    fn a_prefix_ends_after_its_last_byte_that_can_rise() {
        assert_eq!(KeyRange::with_prefix(b"a\xff"), KeyRange::new(b"a\xff", b"b"));
        assert_eq!(KeyRange::with_prefix(b"\xff").end, None);
    }
}
