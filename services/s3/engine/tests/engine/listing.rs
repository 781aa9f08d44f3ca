//! Listings, against a model.

use std::collections::BTreeMap;

use holdfast_s3_engine::buckets::SetVersioning;
use holdfast_s3_engine::listing::{ListObjects, ListVersions, Query};
use holdfast_s3_engine::versions::VersionId;
use holdfast_testkit_random::Prng;
use holdfast_testkit_seeds::for_each_seed;

use crate::index::{BUCKET, Index};

/// The versions of each key, the newest first, each with whether it is an object.
type Model = BTreeMap<String, Vec<(VersionId, bool)>>;
/// A version, or a common prefix.
type Entry = (String, Option<VersionId>);

fn text(random: &mut Prng, length_max: u64) -> String {
    (0..random.between(0, length_max)).map(|_| *random.pick(&['a', 'b', '/', '/', '\0', '\u{10ffff}'])).collect()
}

fn fill(index: &mut Index, random: &mut Prng) -> Model {
    let mut model = Model::new();
    for _ in 0..120 {
        let key = format!("{}{}", random.pick(&["a", "/"]), text(random, 3));
        let versions = model.entry(key.clone()).or_default();
        let added = match random.below(10) {
            0 => index.call(SetVersioning { bucket: BUCKET.into(), is_enabled: random.percent(70) }).map(|()| None),
            1 | 2 => index.delete(&key, None, false).map(|deleted| Some((deleted.version.unwrap(), false))),
            3 if !versions.is_empty() => {
                index.delete(&key, Some(versions.remove(random.index(versions.len())).0), false).map(|_| None)
            }
            _ => index.put(&key, 0).map(|written| Some((written.version.unwrap(), true))),
        };
        if let Some(added) = added.unwrap() {
            versions.retain(|(id, _)| *id != added.0);
            versions.insert(0, added);
        }
    }
    model
}

fn expected(model: &Model, query: &Query, with_versions: bool) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (key, versions) in model {
        let Some(rest) = key.strip_prefix(&query.prefix) else { continue };
        let end = rest.find(&query.delimiter).filter(|_| !query.delimiter.is_empty());
        let prefix = end.map(|end| format!("{}{}{}", query.prefix, &rest[..end], query.delimiter));
        let listed =
            versions.iter().enumerate().filter(|(age, (_, is_object))| with_versions || *age == 0 && *is_object);
        entries.extend(
            listed.map(|(_, (id, _))| prefix.clone().map_or((key.clone(), Some(*id)), |prefix| (prefix, None))),
        );
    }
    entries.dedup();
    entries.retain(|(key, _)| *key > query.after);
    entries
}

fn all_pages(index: &mut Index, mut query: Query, with_versions: bool) -> Vec<Entry> {
    let (mut entries, mut version) = (Vec::<Entry>::new(), None);
    loop {
        let page = if with_versions {
            index.call(ListVersions(query.clone(), version))
        } else {
            index.call(ListObjects(query.clone()))
        };
        let page = page.unwrap();
        assert!(page.entries.len() == query.limit || !page.is_truncated);
        assert!(!page.entries.is_empty() || entries.is_empty(), "a page was announced, and is empty");
        entries.extend(page.entries.into_iter().map(|(key, summary)| (key, summary.map(|it| it.head.id()))));
        assert!(entries.len() < 1000, "the listing does not end");
        if !page.is_truncated {
            return entries;
        }
        (query.after, version) = entries.last().unwrap().clone();
    }
}

#[test]
fn pages_of_any_size_add_up_to_the_keys_and_prefixes_that_exist() {
    for_each_seed(1..=12, |seed| {
        let (mut index, random) = (Index::versioned(), &mut Prng::new(seed));
        let model = fill(&mut index, random);
        for _ in 0..150 {
            let (prefix, delimiter, after) = (text(random, 2), text(random, 2), text(random, 3));
            let query =
                Query { bucket: BUCKET.into(), prefix, delimiter, after, limit: *random.pick(&[1, 2, 3, 7, 1000]) };
            for with_versions in [false, true] {
                let listed = all_pages(&mut index, query.clone(), with_versions);
                assert_eq!(listed, expected(&model, &query, with_versions), "{query:?}, {with_versions}");
            }
        }
    });
}
