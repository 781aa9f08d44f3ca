//! The revisions of a keyspace that is mirrored.

use crate::keyspace::Keyspace;

/// Returns the terms at which the revision has jumped.
fn jumps(keyspace: &mut Keyspace, terms: &[u64]) -> Vec<u64> {
    let jumps = |term: &u64| {
        let before = keyspace.state().revision;
        let has_jumped = keyspace.run(|store| Ok(store.follow_mirror(*term, 0))).unwrap();
        assert_eq!(has_jumped, keyspace.state().revision > before);
        has_jumped
    };
    terms.iter().copied().filter(jumps).collect()
}

#[test]
fn the_revision_jumps_once_for_each_later_term_of_any_mirror() {
    assert_eq!(jumps(&mut Keyspace::new(), &[0, 1, 1, 3, 3, 4, 0, 1, 3]), [3, 4, 3]);
    assert_eq!(jumps(&mut Keyspace::new(), &[5, 5, 7]), [7], "a former version has stored no term");

    let mut promoted = Keyspace::new();
    let adoption = promoted.run(|store| {
        store.expect_mirror_term_after(1);
        Ok(())
    });
    adoption.unwrap();
    assert_eq!(jumps(&mut promoted, &[1, 2, 4]), [4]);
}

#[test]
fn the_later_of_two_copies_of_a_recent_copy_has_the_higher_revision() {
    const START_MICROS: i64 = 1_800_000_000_000_000;
    let [earlier, later] = [10, 20].map(|seconds| {
        let copy = Keyspace::new().run(|store| {
            store.continue_as_copy(START_MICROS);
            store.continue_as_copy(START_MICROS + seconds * 1_000_000);
            Ok(store.state().revision)
        });
        copy.unwrap()
    });
    assert_eq!(later - earlier, 500_000);
    assert!(later.to_string().len() <= 14, "clients in Lua would round it");
}

#[test]
fn the_copy_of_a_keyspace_with_16_digits_follows_the_clock_of_its_origin() {
    const MICROS: i64 = 1_800_000_000_000_000;
    let mut keyspace = Keyspace::new();
    let bumped = [&MICROS.to_be_bytes()[..], b"_", &[0; 8]].concat();
    // `etcdutl snapshot restore --bump-revision` writes such a row.
    keyspace.import(&[(b"key".into(), bumped, Vec::new())]).unwrap();
    assert_eq!(keyspace.state().revision, MICROS);
    let copy = keyspace.run(|store| {
        store.continue_as_copy(MICROS + 7);
        Ok(store.state().revision)
    });
    assert_eq!(copy, Ok(MICROS + 7));
}
