//! S3 stores, through the API of S3.

mod access;
mod compatibility;
mod creation;
mod kills;

use std::cell::Cell;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use holdfast_testkit_s3::{Client, check_while, repeated};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::block_in_place;

use crate::harness::{Cluster, holdfast, signal, temporary_directory, until};
use crate::refusals::refused;

const SERVE: [&str; 2] = ["--serve", "s3"];
const STORE: &str = "test";
const MIB: usize = 1 << 20;

/// With the store [`STORE`], its key `owner`, and that key's bucket `data`. Its space comes back after two seconds.
async fn start(options: &[&str], environment: &[(&'static str, &'static str)]) -> Result<(Cluster, Client)> {
    let cluster = Cluster::start_with_disks("8GiB", &SERVE, environment);
    cluster.must(&[&["s3", "create", STORE, "--day-seconds", "10"], options].concat());
    cluster.must(&["s3", "key", "create", STORE, "owner", "--create-buckets"]);
    let (client, _) = cluster.s3_store(STORE, "owner");
    for endpoint in 0..3 {
        until("the gateway has the settings", async || client.at(endpoint).put("data", "").await.is_ok()).await?;
    }
    Ok((cluster, client))
}

/// It fails the test if the store has a problem.
fn check(cluster: &Cluster, store: &str) -> Value {
    cluster.json(&["s3", "check", store, "--data", "--json"])
}

async fn code(client: &Client, request: &str, headers: &[(&str, &str)], body: &'static str) -> Result<String> {
    Ok(client.send(request, headers, body).await?.code())
}

/// Sends the text after the first line and the host, exactly as it is, and returns the response.
async fn send_raw(method: &str, url: &str, rest: &str, is_cut: bool) -> Result<String> {
    let (host, target) = url.trim_start_matches("http://").split_once('/').context("the URL has no path")?;
    exchange(host, &format!("{method} /{target} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n{rest}"), is_cut).await
}

async fn exchange(address: &str, request: &str, is_cut: bool) -> Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(request.as_bytes()).await?;
    if is_cut {
        stream.shutdown().await?;
    }
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

async fn further_writes(writes: &Cell<usize>) -> Result<()> {
    let before = writes.get();
    until("clients write again", async || writes.get() > before + 30).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn objects_stay_consistent_while_holders_and_storage_nodes_are_killed_and_paused() -> Result<()> {
    let (cluster, client) = start(&["--size", "768Mi"], &[]).await?;
    let summary = check_while(&client, "data", async |writes| {
        for (fault, part, with_node) in [
            (libc::SIGKILL, 0, false),
            (libc::SIGSTOP, 0, false),
            (libc::SIGKILL, 1, true),
            (libc::SIGSTOP, 2, true),
            (libc::SIGTERM, 0, false),
        ] {
            let (holder, volume) =
                (block_in_place(|| cluster.s3_store(STORE, "owner").1[part].pid), format!("{STORE}-s3-{part}"));
            let node = with_node.then(|| cluster.leader(&volume));
            let victims: Vec<u32> = node.iter().map(|node| cluster.pid(node)).chain([holder]).collect();
            further_writes(writes).await?;
            victims.iter().for_each(|pid| signal(*pid, fault));
            further_writes(writes).await?;
            victims.iter().filter(|_| fault == libc::SIGSTOP).for_each(|pid| signal(*pid, libc::SIGCONT));
            further_writes(writes).await?;
            node.iter().for_each(|node| cluster.wait_healthy(&volume, node));
        }
        Ok(())
    });
    println!("{:?}", summary.await?);
    assert_eq!(check(&cluster, STORE)["objects"], 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn of_32_creators_one_wins_during_a_take_over_and_no_cache_serves_a_revoked_key() -> Result<()> {
    let (cluster, client) = start(&["--size", "64Mi"], &[]).await?;
    signal(cluster.s3_store(STORE, "owner").1[0].pid, libc::SIGKILL);
    let create = async |number: usize| {
        client.at(1 + number % 2).send("PUT /data/lock", &[("if-none-match", "*")], number.to_string()).await
    };
    let codes: Vec<_> = try_join_all((0..32).map(create)).await?.iter().map(|reply| reply.code()).collect();
    assert_eq!(codes.iter().filter(|code| *code == "PreconditionFailed").count(), 31, "{codes:?}");
    let winner = codes.iter().position(|code| code == "OK").context("nobody has won")?.to_string();

    cluster.must(&["s3", "key", "create", STORE, "reader"]);
    let (reader, _) = cluster.s3_store(STORE, "reader");
    assert_eq!(code(&reader, "GET /data/lock", &[], "").await?, "AccessDenied");
    cluster.must(&["s3", "key", "allow", STORE, "reader", "data", "read"]);
    for endpoint in 0..3 {
        assert_eq!(reader.at(endpoint).get("data/lock").await?, winner);
    }
    assert_eq!(code(&reader, "DELETE /data/lock", &[], "").await?, "AccessDenied");
    cluster.must(&["s3", "key", "delete", STORE, "reader"]);
    for endpoint in 0..3 {
        assert_eq!(code(&reader.at(endpoint), "GET /data/lock", &[], "").await?, "InvalidAccessKeyId");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_bad_request_stores_nothing_and_odd_keys_come_back_as_they_were_sent() -> Result<()> {
    let (cluster, client) = start(&["--size", "64Mi", "--plain-http"], &[]).await?;
    for (request, header, expected) in [
        ("PUT /data/a", ("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg=="), "BadDigest"),
        ("PUT /data/a", ("x-amz-checksum-crc32", "AAAAAA=="), "BadDigest"),
        ("PUT /data/a", ("x-amz-checksum-crc64nvme", "AAAAAAAAAAA="), "BadDigest"),
        ("PUT /data/a", ("x-amz-decoded-content-length", "1"), "InvalidRequest"),
        ("PUT /data/a", ("x-amz-acl", "public-read"), "AccessDenied"),
        ("PUT /data/a", ("x-amz-server-side-encryption", "AES256"), "NotImplemented"),
        ("PUT /data/a", ("x-amz-server-side-encryption-customer-key", "a"), "InvalidArgument"),
        ("PUT /data/a", ("x-amz-server-side-encryption", "aws:kms"), "NotImplemented"),
        ("PUT /data/a", ("x-amz-server-side-encryption-context", "a"), "NotImplemented"),
        ("PUT /data/a", ("x-amz-grant-read", "id=other"), "NotImplemented"),
        ("PUT /data/a", ("x-amz-object-lock-forever", "a"), "NotImplemented"),
        ("PUT /data/a", ("x-amz-if-match", "a"), "NotImplemented"),
        ("PUT /data/a", ("if-unmodified-since", "a"), "NotImplemented"),
        ("PUT /data/a", ("x-amz-checksum-xxhash3", "a"), "NotImplemented"),
        ("PUT /data/a", ("x-amz-checksum-md5", "1B2M2Y8AsgTpgAmY7PhCfg=="), "BadDigest"),
        ("PUT /data/a", ("x-amz-expected-bucket-owner", "other"), "AccessDenied"),
        ("PUT /data/a?x-amz-checksum-md5=1B2M2Y8AsgTpgAmY7PhCfg%3D%3D", ("accept", "*/*"), "BadDigest"),
        (
            "PUT /data/a?Content-MD5=1B2M2Y8AsgTpgAmY7PhCfg%3D%3D",
            ("content-md5", "HLJR7A1WjeapKbUgxK7Y0Q=="),
            "BadDigest",
        ),
        ("PUT /data/a?partNumber=1", ("accept", "*/*"), "NotImplemented"),
        ("PUT /data/a?futureOperation", ("accept", "*/*"), "NotImplemented"),
        ("DELETE /data/a?versionid=null", ("accept", "*/*"), "NotImplemented"),
        ("PUT /data/a", ("x-amz-write-offset-bytes", "3"), "NotImplemented"),
        ("PUT /data/a", ("x-amz-meta-snowball-auto-extract", "true"), "NotImplemented"),
        ("PUT /data/a", ("x-amz-meta-a", &"a".repeat(9000)), "MetadataTooLarge"),
        ("PUT /data/a?renameObject", ("accept", "*/*"), "NotImplemented"),
        ("DELETE /data?website", ("accept", "*/*"), "NotImplemented"),
        (&format!("PUT /data/{}", "a".repeat(1025)), ("accept", "*/*"), "KeyTooLongError"),
    ] {
        assert_eq!(code(&client, request, &[header], "text").await?, expected, "{request:.30} with {}", header.0);
    }
    let presign = |key: &str, options: &[&str]| {
        cluster.must(&[&["s3", "presign", STORE, &format!("data/{key}"), "--key", "owner"], options].concat())
    };
    let put = presign("a", &["--put"]);
    for (rest, expected) in [
        ("x-amz-copy-source: data/b\r\ncontent-length: 0\r\n\r\n", "AccessDenied"),
        ("content-length: 6000000000\r\nexpect: 100-continue\r\n\r\n", "EntityTooLarge"),
        ("content-length: 4000000000\r\nexpect: 100-continue\r\n\r\n", "InsufficientStorage"),
    ] {
        assert!(send_raw("PUT", &put, rest, false).await?.contains(expected), "{rest}");
    }
    for cut in ["content-length: 9\r\n\r\nshort", "transfer-encoding: chunked\r\n\r\n5\r\nshort\r\n"] {
        assert!(!send_raw("PUT", &put, cut, true).await?.contains("200 OK"), "{cut}");
    }
    assert_eq!(check(&cluster, STORE)["objects"], 0);

    for key in ["../a", "/a//b/", "<&>\"' +%", "é\r\n€"] {
        assert!(
            send_raw("PUT", &presign(key, &["--put"]), "content-length: 3\r\n\r\nodd", false).await?.contains("200 OK"),
            "{key}"
        );
        assert!(send_raw("GET", &presign(key, &[]), "\r\n", false).await?.ends_with("odd"), "{key}");
    }
    // As the aws CLI 2.36 sends it.
    let copy = [("x-amz-copy-source", "data/../a"), ("x-amz-object-annotation-directive", "EXCLUDE")];
    assert_eq!(code(&client, "PUT /data/copy", &copy, "").await?, "OK");
    client.send("DELETE /data/copy", &[], "").await?.success()?;
    refused(&cluster.run(&["s3", "key", "allow", STORE, "owner", "data", "none"]), "stays its owner");
    assert!(cluster.run(&["s3", "key", "allow", STORE, "owner", "not-its-own", "none"]).status.success());
    let listed = client.send("GET /data?list-type=2", &[], "").await?.values("Key");
    assert_eq!(listed, ["../a", "/a//b/", "&lt;&amp;&gt;\"' +%", "é&#13;&#10;€"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_servers_have_the_settings_when_their_change_is_answered() -> Result<()> {
    let (cluster, client) = start(&["--size", "64Mi"], &[]).await?;
    client.put("data/page", "hello").await?;
    cluster.must(&["s3", "bucket", "set", STORE, "data", "--public-read"]);
    let request = "GET /page HTTP/1.1\r\nhost: Data.S3.test:9000\r\nconnection: close\r\n\r\n";
    for (setting, expected) in [
        ("--domain=s3.test", "this store needs TLS"),
        ("--plain-http", "hello"),
        // It is the name of the store itself now, so the path begins with the bucket.
        ("--server-name=data.s3.test", "the store has no bucket page"),
        ("--plain-http=false", "this store needs TLS"),
    ] {
        cluster.must(&["s3", "set", STORE, setting]);
        for url in &client.urls {
            let response = exchange(url.trim_start_matches("https://"), request, false).await?;
            assert!(response.contains(expected), "after {setting}, {url} answers: {response}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_quota_is_exact_and_a_full_store_deletes_and_grows() -> Result<()> {
    let (cluster, client) = start(&["--size", "64Mi", "--plain-http"], &[]).await?;
    let mebibyte = &Bytes::from(vec![7; MIB]);
    let put = async |key: usize| {
        anyhow::Ok(client.at(key).send(&format!("PUT /data/{key}"), &[], mebibyte.clone()).await?.code())
    };
    cluster.must(&["s3", "bucket", "set", STORE, "data", "--quota", "10Mi"]);
    let codes = try_join_all((0..32).map(put)).await?;
    let counts = ["OK", "QuotaExceeded"].map(|expected| codes.iter().filter(|code| *code == expected).count());
    assert_eq!(counts, [10, 22], "{codes:?}");

    // It has no length, and never ends.
    assert_eq!(client.send("PUT /data/stream", &[], repeated(mebibyte, 20, false)).await?.code(), "QuotaExceeded");

    cluster.must(&["s3", "bucket", "set", STORE, "data", "--quota", "0"]);
    let mut key = 100;
    until("the store is full", async || {
        key += 1;
        put(key).await.is_ok_and(|code| code == "InsufficientStorage")
    })
    .await?;
    assert_eq!(client.get("data/101").await?, mebibyte);
    // No segment becomes empty, so only compaction makes room.
    for key in (101..key).filter(|key| key % 5 > 1) {
        client.send(&format!("DELETE /data/{key}"), &[], "").await?.success()?;
    }
    until("8 MiB fit again", async || client.put("data/again", vec![1; 8 * MIB]).await.is_ok()).await?;

    refused(&cluster.run(&["s3", "delete", STORE]), "has 1 buckets");
    cluster.must(&["s3", "set", STORE, "--size", "600Mi"]);
    let length = (64 * MIB).to_string();
    client.send("PUT /data/large", &[("content-length", &length)], repeated(mebibyte, 64, true)).await?.success()?;
    check(&cluster, STORE);
    Ok(())
}

/// Each takes two pieces from its source for its one piece, and together they would take all memory of their key.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn many_copies_at_once_do_not_wait_for_each_other() -> Result<()> {
    let (_cluster, client) = start(&["--size", "1Gi", "--plain-http"], &[]).await?;
    client.put("data/source", vec![7; 2 * MIB]).await?;
    let id = client.send("POST /data/copy?uploads", &[], "").await?.success()?.values("UploadId").concat();
    let headers = [("x-amz-copy-source", "data/source"), ("x-amz-copy-source-range", "bytes=100-1048675")];
    let copy = async |part| {
        let request = format!("PUT /data/copy?uploadId={id}&partNumber={part}");
        client.send(&request, &headers, "").await?.success()
    };
    try_join_all((1..=300).map(copy)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_encrypted_store_is_restored_from_snapshots_that_were_taken_under_writes() -> Result<()> {
    let home = temporary_directory();
    let key = &*home.path().join("key").display().to_string().leak();
    assert!(holdfast().args(["backup", "key", "new", "--output", key]).output()?.status.success());
    let options = ["--size", "512Mi", "--encrypt", "--wrapping-key", key];
    let (mut cluster, client) = start(&options, &[("HOLDFAST_WRAPPING_KEY", key)]).await?;
    let parts = [Bytes::from(vec![1; 5 * MIB + 1]), "end".into()];
    client.upload("data/parts", &parts).await?;
    let snapshot = async |writes: &Cell<usize>| {
        // The copy must have all three counters, also if the writers of one are late.
        for counter in 0..3 {
            let path = format!("data/counter-{counter}");
            until("the counter exists", async || client.get(&path).await.is_ok()).await?;
        }
        further_writes(writes).await?;
        let mut command = tokio::process::Command::from(holdfast());
        anyhow::ensure!(
            command.args(["s3", "snapshot", STORE, "noon", "--cluster"]).arg(cluster.dir()).status().await?.success()
        );
        Ok(())
    };
    check_while(&client, "data", snapshot).await?;
    client.put("data/parts", "later").await?;
    refused(&cluster.run(&["s3", "snapshot", STORE, "noon"]), "has a snapshot noon already");

    cluster.must(&["s3", "create", "copy", "--from-snapshot", &format!("{STORE}@noon")]);
    cluster.must(&["s3", "snapshot", STORE, "noon", "--delete"]);
    assert_eq!(cluster.snapshots(None), json!([]));
    cluster.restart(&SERVE, None);
    let reads = [STORE, "copy"]
        .map(|store| cluster.s3_store(store, "owner").0)
        .map(async |client| client.get("data/parts").await.ok());
    assert!(join_all(reads).await == [Some("later".into()), Some(parts.concat().into())]);
    assert_eq!(check(&cluster, "copy")["objects"], 4);
    Ok(())
}
