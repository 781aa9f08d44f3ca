//! [`Rows`]: an ordered map of bytes, as a service reads it.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

/// Gets a key and its value. It may read other rows.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// The content of a checkpoint, which never changes.
pub type Tree = Arc<dyn Rows + Send + Sync>;

/// A call may block while the volume is read.
pub trait Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// Says that these rows will be read next, so that the volume is asked for all of them at once.
    fn prefetch(&self, _keys: &[Vec<u8>]) -> Result<(), ReadError> {
        Ok(())
    }

    /// Visits the rows of `[from, to)`.
    fn scan_in(&self, direction: Direction, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError>;

    /// Visits them in the order of their keys.
    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError> {
        self.scan_in(Direction::Forward, from, to, visit)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Backward,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ReadError(pub String);

impl Direction {
    /// The key that a scan visits first is less.
    #[inline]
    pub fn compare(self, one: &[u8], other: &[u8]) -> Ordering {
        if self == Direction::Forward { one.cmp(other) } else { other.cmp(one) }
    }

    pub fn order<I: DoubleEndedIterator>(self, mut rising: I) -> impl Iterator<Item = I::Item> {
        std::iter::from_fn(move || if self == Direction::Forward { rising.next() } else { rising.next_back() })
    }
}

/// The tree of simulations.
impl Rows for BTreeMap<Bytes, Bytes> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn scan_in(&self, direction: Direction, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), ReadError> {
        let _ = direction.order(self.range::<[u8], _>(bounds(from, to))).try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}

/// `[from, to)`, also if that is reversed.
pub(crate) fn bounds<'a>(from: &'a [u8], to: &'a [u8]) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    (Bound::Included(from), Bound::Excluded(to.max(from)))
}

/// Visits the rows that `scan_below` gives, with `changes` applied. Both come in this direction.
pub fn scan_with_changes<E>(
    direction: Direction,
    changes: impl Iterator<Item = (Bytes, Option<Bytes>)>,
    scan_below: impl FnOnce(Visit<'_>) -> Result<(), E>,
    visit: Visit<'_>,
) -> Result<(), E> {
    let mut changes = changes.peekable();
    if changes.peek().is_none() {
        return scan_below(visit);
    }
    let mut flow = ControlFlow::Continue(());
    let mut visit_up_to = |key: &[u8], value: &[u8]| {
        while let Some((changed_key, changed_value)) =
            changes.next_if(|(changed_key, _)| direction.compare(changed_key, key).is_le())
        {
            if let Some(changed_value) = changed_value {
                visit(&changed_key, &changed_value)?;
            }
            if changed_key == key {
                return ControlFlow::Continue(());
            }
        }
        visit(key, value)
    };
    scan_below(&mut |key, value| {
        flow = visit_up_to(key, value);
        flow
    })?;
    if flow.is_continue() {
        let _ = changes.filter_map(|(key, value)| Some((key, value?))).try_for_each(|(key, value)| visit(&key, &value));
    }
    Ok(())
}
