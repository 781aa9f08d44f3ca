//! The check of a keyspace. The simulation shows that it passes intact ones.

use crate::keyspace::Keyspace;

#[test]
fn the_loss_of_any_row_is_found() {
    let mut keyspace = Keyspace::new();
    keyspace.grant(7, 60);
    keyspace.run(|store| store.add_role("role")).unwrap();
    for (key, lease) in [("a", 0), ("a", 7), ("b", 0)] {
        keyspace.put(key, "value", lease);
    }
    keyspace.delete("b", "");
    let check = keyspace.read(|store| store.check()).unwrap();
    assert_eq!((check.problems.len(), check.keys, check.versions, check.leases), (0, 1, 4, 1));
    for (row, value) in keyspace.rows.clone() {
        keyspace.rows.remove(&row);
        assert!(!keyspace.read(|store| store.check()).unwrap().problems.is_empty(), "{row:?}");
        keyspace.rows.insert(row, value);
    }
}
