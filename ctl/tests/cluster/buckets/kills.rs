//! Uploads whose clients and gateways end in the middle must leave nothing behind.

use std::process::Stdio;

use anyhow::{Context, Result};
use bytes::Bytes;
use holdfast_testkit_s3::{Client, repeated};

use super::{MIB, STORE, check, start};
use crate::harness::{Cluster, Process, holdfast, until, wait_for};

/// A gateway beside those of the supervisor, which would not start one so often.
async fn start_gateway(arguments: &[String], client: &Client) -> Result<Process> {
    let gateway = Process(holdfast().args(arguments).arg("--gateway-only").stderr(Stdio::null()).spawn()?);
    until("the gateway answers", async || client.get("data").await.is_ok()).await.map(|()| gateway)
}

/// Those of the data volumes, each as of its last checkpoint.
fn used_bytes(cluster: &Cluster) -> u64 {
    (1..=3)
        .map(|part| {
            cluster.json(&["volume", "usage", &format!("{STORE}-s3-{part}"), "--json"])["volume"]["allocatedBytes"]
                .as_u64()
                .expect("a number")
        })
        .sum()
}

/// Every fourth one is that of a gateway, and the others are those of clients.
async fn survive(kills: usize) -> Result<()> {
    let (cluster, mut client) = start(&["--size", "3Gi", "--plain-http"], &[]).await?;
    let client_of_pool = client.clone();
    let mut arguments = cluster.s3_store(STORE, "owner").1.remove(0).arguments;
    let position = 1 + arguments.iter().position(|word| word == "--address").context("a server has an address")?;
    let address = format!("127.0.{}", arguments[position].splitn(3, '.').nth(2).context("it is one of IPv4")?);
    client.urls = vec![
        client
            .urls
            .iter()
            .find(|url| url.contains(&arguments[position]))
            .context("it has an endpoint")?
            .replace(&arguments[position], &address),
    ];
    let former = arguments[position].clone();
    for option in [position, 1 + arguments.iter().position(|word| word == "--http").context("a server has metrics")?] {
        arguments[option] = arguments[option].replace(&former, &address);
    }
    let data = &Bytes::from(vec![7; MIB / 2]);
    let announced = [("content-length", "9000000")];
    for round in 0..kills / 4 {
        let gateway = start_gateway(&arguments, &client).await?;
        let id = client.send("POST /data/parts?uploads", &[], "").await?.success()?.values("UploadId").concat();
        let requests = [
            format!("PUT /data/parts?partNumber=1&uploadId={id}"),
            "PUT /data/a".into(),
            "PUT /data/b".into(),
            "PUT /data/c".into(),
        ];
        let mut uploads: Vec<_> = (0..4)
            .map(|number| {
                Box::pin(client.send(&requests[(round + number) % 4], &announced, repeated(data, number + 2, false)))
            })
            .collect();
        for number in 0..4 {
            let progress =
                [format!("data/parts?partNumber={}&uploadId={id}", number + 2), format!("data/{}", round % 50)];
            tokio::select! {
                (ended, ..) = futures::future::select_all(&mut uploads) => panic!("an unfinished upload is answered: {}", ended?.code()),
                put = client.put(&progress[number % 2], data.clone()) => drop(put?),
            }
            uploads.truncate(1.max(uploads.len() - 1));
        }
        drop(gateway);
    }
    assert_eq!(check(&cluster, STORE)["objects"], 50.min(kills / 4));
    // Less than 2 MiB of writes cause no checkpoint, so the three volumes may never report 6 MiB of their data.
    client_of_pool.put("data/large", vec![7; 10 * MIB]).await?;
    let before = wait_for("the volumes report their data", || {
        Some(used_bytes(&cluster)).filter(|bytes| *bytes > 4 * MIB as u64)
    });
    cluster.must(&["s3", "bucket", "delete", STORE, "data", "--force"]);
    wait_for("every segment is free", || (check(&cluster, STORE)["usedSegments"] == 0).then_some(()));
    let after = wait_for("only the heads of the volumes are left", || {
        Some(used_bytes(&cluster)).filter(|bytes| *bytes < MIB as u64)
    });
    println!("the data volumes had {before} bytes, and have {after}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_space_comes_back_after_some_kills() -> Result<()> {
    survive(20).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "takes five minutes"]
async fn all_space_comes_back_after_a_thousand_kills() -> Result<()> {
    survive(1000).await
}
