//! Clients that begin a download and then read nothing.

use holdfast_s3_data::Buffers;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::objects::{GetObject, Name};
use holdfast_testkit_random::Prng;
use tokio::time::sleep;

use crate::world::World;
use crate::writer::{BUCKET, put};
use crate::{SECOND, create_store, gateway, start_upkeep};

const MIB: usize = 1 << 20;

#[tokio::test(start_paused = true)]
async fn slow_readers_leave_memory_to_the_other_readers_of_their_key() {
    let world = World::new(Prng::new(1)).await;
    let (_, client) = gateway(&world, false);
    create_store(&client).await;
    let _upkeep = start_upkeep(&world);
    let (share, name) = (Buffers::new(64 * MIB).share(), Name { bucket: BUCKET.into(), key: "film".into() });
    let mut upload = client.upload(&share, None).await.unwrap();
    upload.write(&vec![7; 12 * MIB]).await.unwrap();
    put(upload.finish().await.unwrap(), name.clone()).await.unwrap();
    let begin = async || {
        let get = GetObject { name: name.clone(), reads_data: true, ..GetObject::default() };
        let found = client.ask(&Caller::Server, get).await.unwrap();
        let object = found.version.object.unwrap();
        client.download(&share, object.content, 0..object.size, found.pieces).await.unwrap()
    };

    // With all that they may read ahead, four of them would have the 32 MiB of the key.
    let mut stalled = Vec::new();
    for _ in 0..10 {
        stalled.push(begin().await);
        sleep(SECOND).await;
    }
    let (mut download, mut bytes) = (begin().await, 0);
    while let Some(piece) = download.next().await.unwrap() {
        bytes += piece.len();
    }
    assert_eq!(bytes, 12 * MIB);
}
