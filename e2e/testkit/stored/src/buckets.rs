//! An S3 store with objects of all sizes, versions, a delete marker, locks, and an unfinished upload.

use anyhow::{Context, Result};
use holdfast_testkit_cluster::{Cluster, wait_for};
use holdfast_testkit_s3::Client;
use serde_json::{Map, Value, json};

use crate::{FIRST, content, summary};

const ACCESS_KEY: &str = "admin";
/// The keys in the bucket `locked` whose only version must not be deleted.
pub const LOCKED_KEYS: [&str; 2] = ["retained", "held"];
const HEADERS: [&str; 9] = [
    "content-type",
    "etag",
    "last-modified",
    "x-amz-delete-marker",
    "x-amz-meta-note",
    "x-amz-object-lock-legal-hold",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-tagging-count",
];

pub fn connect(cluster: &Cluster) -> Result<Client> {
    let (urls, _) = wait_for("the store has its servers", || cluster.s3_store(FIRST))?;
    let [id, secret, authority] = cluster.s3_key(FIRST, ACCESS_KEY)?;
    Client::new(urls, &id, &secret, &authority)
}

/// Writes enough for a checkpoint of the index.
pub async fn fill(client: &Client) -> Result<()> {
    client.put("plain", "").await?;
    for _ in 0..300 {
        client.put("plain/overwritten", "each of these takes a block of the journal").await?;
    }
    let attributes = [("content-type", "text/plain"), ("x-amz-meta-note", "kept"), ("x-amz-tagging", "a=b")];
    for bytes in [0, 100, 70_000, 1_200_000] {
        let request = format!("PUT /plain/of-{bytes}-bytes");
        client.send(&request, &attributes, content(&request, bytes)).await?.success()?;
    }
    client.upload("plain/parts", &[content("part", 5 << 20).into(), "the end".into()]).await?;
    let upload = client.send("POST /plain/unfinished?uploads", &[], "").await?.success()?.values("UploadId").concat();
    client.put(&format!("plain/unfinished?partNumber=1&uploadId={upload}"), content("unfinished", 9000)).await?;

    client.send("PUT /locked", &[("x-amz-bucket-object-lock-enabled", "true")], "").await?.success()?;
    let retention =
        [("x-amz-object-lock-mode", "COMPLIANCE"), ("x-amz-object-lock-retain-until-date", "2099-01-01T00:00:00Z")];
    client.send("PUT /locked/retained", &retention, content("retained", 20_000)).await?.success()?;
    client.send("PUT /locked/held", &[("x-amz-object-lock-legal-hold", "ON")], "held").await?.success()?;
    for version in ["first", "second"] {
        client.put("locked/versions", content(version, 30_000)).await?;
    }
    Ok(())
}

/// Writes so little that it stays in the journal.
pub async fn change(client: &Client) -> Result<()> {
    client.put("plain/overwritten", content("after the checkpoint", 50_000)).await?;
    client.send("DELETE /locked/versions", &[], "").await?.success().map(drop)
}

/// Every version with its attributes, the unfinished upload, and the credentials of the access key.
pub async fn read(cluster: &Cluster, client: &Client) -> Result<Value> {
    let mut versions = Vec::new();
    for bucket in ["plain", "locked"] {
        let listing = client.send(&format!("GET /{bucket}?versions"), &[], "").await?.success()?;
        for (key, version) in listing.values("Key").iter().zip(listing.values("VersionId")) {
            let request = format!("GET /{bucket}/{key}?versionId={version}");
            let reply = client.send(&request, &[], "").await?;
            let headers: Map<_, _> =
                HEADERS.iter().map(|name| ((*name).to_owned(), reply.header(name).into())).collect();
            let body = if reply.status == 200 { summary(&reply.body) } else { reply.code() };
            versions.push(json!({ "request": request, "headers": headers, "body": body }));
        }
    }
    let mut uploads = client.send("GET /plain?uploads", &[], "").await?.success()?.values("UploadId");
    let upload = uploads.pop().context("the unfinished upload is gone")?;
    let parts = client.send(&format!("GET /plain/unfinished?uploadId={upload}"), &[], "").await?.success()?;
    Ok(json!({
        "versions": versions,
        "upload": upload,
        "parts": parts.values("ETag"),
        "credentials": cluster.s3_key(FIRST, ACCESS_KEY)?,
    }))
}
