//! Multipart uploads.

use holdfast_s3_engine::Code::{EntityTooSmall, InvalidPart, NoSuchUpload, PreconditionFailed};
use holdfast_s3_engine::Result;
use holdfast_s3_engine::conditions::Conditions;
use holdfast_s3_engine::objects::{GetObject, Selection, Written};
use holdfast_s3_engine::uploads::{AbortUpload, CompleteUpload, CreateUpload, ListedPart, PART_BYTES_MIN, PutPart};
use holdfast_s3_engine::versions::Id;

use crate::index::{Index, code, name};

const LONG: u64 = PART_BYTES_MIN;

/// With parts of these sizes.
pub fn begin(index: &mut Index, sizes: &[u64]) -> Id {
    let upload = create(index, Conditions::default()).unwrap();
    (1..).zip(sizes).for_each(|(number, size)| _ = put_part(index, upload, number, *size).unwrap());
    upload
}

pub fn create(index: &mut Index, conditions: Conditions) -> Result<Id> {
    index.call(CreateUpload {
        name: name("a"),
        attributes: Default::default(),
        algorithm: None,
        is_composite: false,
        conditions,
    })
}

pub fn put_part(index: &mut Index, upload: Id, number: u16, size: u64) -> Result<u64> {
    let body = index.body(size);
    index.call(PutPart { name: name("a"), upload, number, body, slices: Vec::new() })
}

/// `parts`: their numbers and sizes.
pub fn complete(index: &mut Index, upload: Id, parts: &[(u16, u64)]) -> Result<Written> {
    let listed = |(number, size): &(u16, u64)| ListedPart {
        number: *number,
        md5: u128::from(*size).to_be_bytes(),
        checksum: None,
    };
    let (parts, conditions) = (parts.iter().map(listed).collect(), Default::default());
    index.call(CompleteUpload {
        name: name("a"),
        upload,
        parts,
        conditions,
        checksum: None,
        is_composite: None,
        size: None,
    })
}

#[test]
fn neither_an_abort_nor_a_late_part_touches_a_completed_object() {
    let mut index = Index::new();
    let upload = begin(&mut index, &[LONG, 7]);
    let written = complete(&mut index, upload, &[(1, LONG), (2, 7)]).unwrap();
    assert_eq!(code(index.call(AbortUpload { name: name("a"), upload })), Some(NoSuchUpload));
    assert_eq!(code(put_part(&mut index, upload, 2, 8)), Some(NoSuchUpload));
    assert_eq!(complete(&mut index, upload, &[(1, LONG), (2, 7)]), Ok(written));

    let aborted = begin(&mut index, &[9]);
    index.call(AbortUpload { name: name("a"), upload: aborted }).unwrap();
    assert_eq!(code(complete(&mut index, aborted, &[(1, 9)])), Some(NoSuchUpload));
    index.pass_days(9);
    assert_eq!((index.size("a"), index.report().live_bytes), (Some(LONG + 7), LONG + 7));
}

#[test]
fn an_object_has_the_last_copy_of_each_listed_part_and_the_rest_is_freed() {
    let mut index = Index::new();
    let upload = begin(&mut index, &[LONG, 2, LONG + 3, 4]);
    put_part(&mut index, upload, 1, LONG + 1).unwrap();
    assert_eq!(code(complete(&mut index, upload, &[(1, LONG)])), Some(InvalidPart));
    assert_eq!(code(complete(&mut index, upload, &[(2, 2), (4, 4)])), Some(EntityTooSmall));
    complete(&mut index, upload, &[(1, LONG + 1), (3, LONG + 3), (4, 4)]).unwrap();
    index.pass_days(1);
    assert_eq!(index.report().live_bytes, 2 * LONG + 8);

    let across_parts =
        GetObject { name: name("a"), selection: Selection::Last(5), reads_data: true, ..GetObject::default() };
    let pieces = index.call(across_parts).unwrap().locations.pieces;
    assert_eq!(
        Vec::from_iter(pieces.iter().map(|(offset, piece)| (*offset, piece.length))),
        [(2 * LONG + 1, 3), (2 * LONG + 4, 4)]
    );
}

#[test]
fn an_upload_is_aborted_a_week_after_its_last_part() {
    let mut index = Index::new();
    let upload = begin(&mut index, &[1]);
    index.pass_days(7);
    put_part(&mut index, upload, 2, 1).unwrap();
    index.pass_days(7);
    assert_eq!(index.report().live_bytes, 2);
    index.pass_days(2);
    assert_eq!(index.report().used_segments, 0);
}

#[test]
fn the_condition_of_a_creation_holds_at_the_completion() {
    let (mut index, absent) = (Index::new(), Conditions { if_none_match: Some("*".into()), ..Conditions::default() });
    let upload = create(&mut index, absent.clone()).unwrap();
    put_part(&mut index, upload, 1, 1).unwrap();
    index.put("a", 2).unwrap();
    assert_eq!(
        [code(complete(&mut index, upload, &[(1, 1)])), code(create(&mut index, absent))],
        [Some(PreconditionFailed); 2]
    );
}
