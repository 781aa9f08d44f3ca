//! Short ranges, and objects with the key of a client.

use holdfast_s3_engine::Code;
use holdfast_s3_engine::objects::Selection;
use holdfast_service_names::s3::DATA_HEAD_BYTES;
use holdfast_testkit_random::Prng;

use crate::object::{NOISE, Object};
use crate::{quiet_store, run};

#[tokio::test(start_paused = true)]
async fn any_range_of_4_kib_reads_at_most_64_kib() {
    let (world, client) = quiet_store().await;
    let data = &NOISE[..(5 << 20) + 100_000];
    let mut random = Prng::new(1);
    for is_encrypted in [false, true] {
        let object = Object::new(&client, "table", is_encrypted);
        object.put(data).await.unwrap();
        for first in (0..200).map(|_| random.index(data.len() - 4096)).chain([0, (1 << 20) - 1, data.len() - 4096]) {
            world.state().volumes.values_mut().for_each(|volume| volume.read_bytes = 0);
            assert!(
                object.get(Selection::Between(first as u64, first as u64 + 4095)).await.unwrap()
                    == data[first..][..4096]
            );
            assert!(
                world.state().volumes.values().map(|volume| volume.read_bytes).sum::<u32>() <= 64 << 10,
                "at {first}"
            );
        }
    }
}

#[test]
fn a_range_of_a_piece_that_has_lost_its_data_is_an_error() {
    run(async {
        let (world, client) = quiet_store().await;
        let object = Object::new(&client, "table", false);
        object.put(&NOISE).await.unwrap();
        world
            .state()
            .volumes
            .values_mut()
            .for_each(|volume| volume.blocks.retain(|offset, _| *offset < DATA_HEAD_BYTES));
        assert_eq!(object.get(Selection::Last(8)).await.map_err(|error| error.code), Err(Code::InternalError));
    });
}

#[cfg(debug_assertions)]
#[test]
fn a_slice_without_a_check_is_found() {
    holdfast_testkit_planted::must_find(
        holdfast_s3_data::bugs::S3_SLICE_UNCHECKED,
        a_range_of_a_piece_that_has_lost_its_data_is_an_error,
    );
}

#[tokio::test(start_paused = true)]
async fn equal_blocks_of_encrypted_objects_all_differ_on_the_volumes() {
    let (world, client) = quiet_store().await;
    for name in ["first", "second"] {
        Object::new(&client, name, true).put(&vec![7; 2 << 20]).await.unwrap();
    }
    let state = world.state();
    let blocks =
        state.volumes.values().flat_map(|volume| volume.blocks.range(DATA_HEAD_BYTES..)).map(|(_, block)| &block[..]);
    assert_eq!(std::collections::BTreeSet::from_iter(blocks).len(), 1024);
}
