//! [`QueueMap`]: an ordered map for keys that are added near its end and removed near its beginning.

use std::collections::{VecDeque, vec_deque};

use super::KEPT_MAX;

/// Behaves like a `BTreeMap`, and keeps its entries in one ring. An entry at either end is added, found and removed in a
/// few instructions. One in the middle moves the entries on its shorter side, so the owner has to limit their number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueMap<K, V> {
    /// The keys rise.
    entries: VecDeque<(K, V)>,
}

impl<K, V> Default for QueueMap<K, V> {
    fn default() -> QueueMap<K, V> {
        QueueMap { entries: VecDeque::new() }
    }
}

impl<K: Ord, V> QueueMap<K, V> {
    pub fn new() -> QueueMap<K, V> {
        QueueMap::default()
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.find(key).is_ok()
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        Some(&self.entries[self.find(key).ok()?].1)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let place = self.find(key).ok()?;
        Some(&mut self.entries[place].1)
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.entries.iter().map(|(key, value)| (key, value))
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.entries.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.entries.iter_mut().map(|(_, value)| value)
    }

    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.entries.into_iter().map(|(_, value)| value)
    }

    /// Returns the value that the key had.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(place) => return Some(std::mem::replace(&mut self.entries[place].1, value)),
            Err(place) if place == self.entries.len() => self.entries.push_back((key, value)),
            Err(place) => self.entries.insert(place, (key, value)),
        }
        None
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let place = self.find(key).ok()?;
        let (_, value) = if place == 0 { self.entries.pop_front() } else { self.entries.remove(place) }?;
        self.shrink_if_empty();
        Some(value)
    }

    /// Removes the first entry if it meets the condition.
    pub fn pop_first_if(&mut self, condition: impl FnOnce(&K, &V) -> bool) -> Option<(K, V)> {
        let entry = self.entries.pop_front_if(|(key, value)| condition(key, value))?;
        self.shrink_if_empty();
        Some(entry)
    }

    /// Removes and returns the entries from this key on.
    pub fn split_off(&mut self, key: &K) -> QueueMap<K, V> {
        let (Ok(place) | Err(place)) = self.find(key);
        let entries = self.entries.split_off(place);
        self.shrink_if_empty();
        QueueMap { entries }
    }

    pub fn retain(&mut self, mut is_kept: impl FnMut(&K, &mut V) -> bool) {
        self.entries.retain_mut(|(key, value)| is_kept(key, value));
        self.shrink_if_empty();
    }

    pub fn clear(&mut self) {
        self.entries.clear();
        self.shrink_if_empty();
    }

    /// The place of the key, or else the place at which it would be added.
    fn find(&self, key: &K) -> Result<usize, usize> {
        match (self.entries.front(), self.entries.back()) {
            (Some((first, _)), _) if first == key => Ok(0),
            (_, Some((last, _))) if last == key => Ok(self.entries.len() - 1),
            (_, Some((last, _))) if last > key => self.entries.binary_search_by(|(other, _)| other.cmp(key)),
            _ => Err(self.entries.len()),
        }
    }

    fn shrink_if_empty(&mut self) {
        if self.entries.is_empty() && self.entries.capacity() > KEPT_MAX {
            self.entries = VecDeque::new();
        }
    }
}

impl<K: Ord, V> Extend<(K, V)> for QueueMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K, V> IntoIterator for QueueMap<K, V> {
    type Item = (K, V);
    type IntoIter = vec_deque::IntoIter<(K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.entries.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_map_answers_as_a_tree_does() {
        let (mut map, mut tree) = (QueueMap::new(), BTreeMap::new());
        for step in 0..20_000u32 {
            let random = crate::block::checksum(&step.to_le_bytes());
            let key = step / 16 + (random >> 8) % 40;
            match random % 64 {
                0 => assert!(map.split_off(&key).into_iter().eq(tree.split_off(&key))),
                1..8 => {
                    let first = tree.first_entry().filter(|first| *first.key() < key).map(|first| first.remove_entry());
                    assert_eq!(map.pop_first_if(|first, _| *first < key), first);
                }
                8..30 => assert_eq!(map.remove(&key), tree.remove(&key)),
                _ => assert_eq!(map.insert(key, step), tree.insert(key, step)),
            }
            assert_eq!(map.get(&(key + 1)), tree.get(&(key + 1)));
            assert!(map.iter().eq(&tree), "after step {step}");
        }
    }

    #[test]
    fn the_memory_of_a_burst_is_freed() {
        let mut map = QueueMap::new();
        map.extend((0..10_000).map(|key| (key, ())));
        (0..10_000).for_each(|key| _ = map.remove(&key));
        assert!(map.entries.capacity() <= KEPT_MAX);
    }
}
