//! What distinguishes the kinds of stores in commands that treat them alike.

use std::ops::RangeInclusive;

use holdfast_service_names::Kind;
use holdfast_service_names::s3::DATA_VOLUMES_MAX;
use holdfast_service_names::tables::PARTS_MAX;

/// How many volumes a whole service has.
pub fn volume_counts(kind: Kind) -> RangeInclusive<usize> {
    match kind {
        Kind::Share | Kind::Keyspace => 1..=1,
        Kind::S3Store => 2..=1 + DATA_VOLUMES_MAX,
        Kind::TableStore => 1..=PARTS_MAX,
    }
}

/// For messages.
pub fn first_part_noun(kind: Kind) -> &'static str {
    if kind == Kind::S3Store { "index" } else { "first part" }
}

/// For messages.
pub fn with_article(kind: Kind) -> String {
    format!("{} {}", if kind == Kind::S3Store { "an" } else { "a" }, kind.noun())
}
