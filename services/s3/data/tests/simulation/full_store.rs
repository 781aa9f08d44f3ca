//! Deleting makes room in a full store, although no segment becomes sparse.

use holdfast_s3_engine::Code;
use holdfast_s3_engine::objects::Selection;
use tokio::time::sleep;

use crate::object::{NOISE, Object};
use crate::{REST, quiet_store};

#[tokio::test(start_paused = true)]
async fn most_of_the_deleted_space_comes_back_and_compaction_ends() {
    for (size, stride) in [(512 << 10, 4), (100_000, 6), (850_000, 4), (1 << 20, 4)] {
        let (world, client) = quiet_store().await;
        let object = |number: usize| Object::new(&client, number, false);
        let fill = async |mut number: usize| loop {
            match object(number).put(&NOISE[number..][..size]).await {
                Ok(()) => number += 1,
                Err(error) if error.code == Code::InsufficientStorage => return number,
                Err(error) => panic!("{error}"),
            }
        };
        let count = fill(0).await;
        for number in (0..count).step_by(stride) {
            object(number).delete().await.unwrap();
        }
        sleep(REST).await;
        let added = fill(count).await - count;
        assert!(
            added >= count / stride * 3 / 4,
            "only {added} objects of {size} bytes fit in place of {}",
            count / stride
        );
        sleep(REST).await;
        world.state().volumes.values_mut().for_each(|volume| volume.read_bytes = 0);
        sleep(REST).await;
        assert!(world.state().volumes.values().all(|volume| volume.read_bytes == 0), "compaction goes on");
        for number in (0..count).filter(|number| number % stride > 0) {
            assert!(object(number).get(Selection::All).await.unwrap() == NOISE[number..][..size]);
        }
    }
}
