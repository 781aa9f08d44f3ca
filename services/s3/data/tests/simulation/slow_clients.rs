//! One tenant has more slow clients than whole pieces fit into its memory.

use futures::future::join_all;
use holdfast_s3_data::Buffers;
use holdfast_s3_engine::objects::Selection;
use tokio::time::{sleep, timeout};

use crate::object::{NOISE, Object};
use crate::{SECOND, quiet_store};

const BUFFER_BYTES: usize = 32 << 20;
const CLIENTS: usize = 40;

#[tokio::test(start_paused = true)]
async fn readers_that_take_nothing_leave_memory_to_the_other_readers_of_their_tenant() {
    let (_, client) = quiet_store().await;
    let film = Object { share: Buffers::new(BUFFER_BYTES).share(), ..Object::new(&client, "film", false) };
    film.put(&NOISE).await.unwrap();
    let mut stalled = Vec::new();
    for _ in 0..CLIENTS {
        stalled.push(film.begin_download(film.find(Selection::All).await.unwrap()).await.unwrap());
        sleep(SECOND).await;
    }
    assert!(film.get(Selection::All).await.unwrap() == *NOISE);
}

#[tokio::test(start_paused = true)]
async fn slow_uploads_all_arrive_and_delay_no_other_tenant() {
    let (_, client) = quiet_store().await;
    let buffers = Buffers::new(BUFFER_BYTES);
    let share = buffers.share();
    let upload_slowly = async |number: usize| {
        let object = Object { share: share.clone(), ..Object::new(&client, number, number.is_multiple_of(2)) };
        let data = &NOISE[number..][..if number < CLIENTS - 3 { 1_100_000 } else { 4_500_000 }];
        let mut upload = object.begin_upload((!number.is_multiple_of(3)).then_some(data.len())).await.unwrap();
        for frame in data.chunks(16_000) {
            upload.write(frame).await.unwrap();
            sleep(SECOND).await;
        }
        object.commit(upload).await.unwrap().unwrap();
        assert!(object.get(Selection::All).await.unwrap() == data);
    };
    let neighbour = async {
        let object = Object { share: buffers.share(), ..Object::new(&client, "small", false) };
        for _ in 0..200 {
            sleep(SECOND / 3).await;
            timeout(SECOND / 10, object.put(b"small")).await.unwrap().unwrap();
        }
    };
    tokio::join!(join_all((0..CLIENTS).map(upload_slowly)), neighbour);
}

#[tokio::test(start_paused = true)]
async fn unfinished_short_uploads_keep_no_packs() {
    let (_, client) = quiet_store().await;
    let object = Object::new(&client, "a", false);
    let mut unfinished = Vec::new();
    for _ in 0..40 {
        let mut upload = object.begin_upload(Some(1)).await.unwrap();
        upload.write(b"x").await.unwrap();
        unfinished.push(upload);
        sleep(3 * SECOND).await;
        for _ in 0..4 {
            object.put(&NOISE[..1 << 20]).await.unwrap();
        }
    }
}
