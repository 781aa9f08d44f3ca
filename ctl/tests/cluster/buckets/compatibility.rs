//! What other clients than boto3 send and expect.

use anyhow::Result;

use super::{STORE, code, send_raw, start};

const RULES: &str = "<LifecycleConfiguration><Rule><Filter/><Status>Enabled</Status><Expiration><Days>9</Days></Expiration></Rule>\
                     </LifecycleConfiguration>";
const TAGS: &str =
    "<CreateBucketConfiguration><Tags><Tag><Key>a</Key><Value>b</Value></Tag></Tags></CreateBucketConfiguration>";
const DELETIONS: &str =
    "<Delete><Object><Key>a</Key><VersionId>odd</VersionId></Object><Object><Key>b</Key></Object></Delete>";

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn harmless_headers_are_ignored_and_responses_have_what_clients_rely_on() -> Result<()> {
    let (cluster, client) = start(&["--size", "64Mi", "--plain-http"], &[]).await?;
    let minimum = ("x-amz-transition-default-minimum-object-size", "varies_by_storage_class");
    for (request, header, body) in [
        ("PUT /data/a", ("x-amz-metadata-directive", "REPLACE"), "text"),
        ("PUT /data/a?x-amz-checksum-crc32=AAAAAA%3D%3D", ("x-amz-acl", ""), "text"),
        ("PUT /data/a?Content-Type=image%2Fpng&Cache-Control=max-age%3D60", ("x-amz-meta-Note", "kept"), "text"),
        ("GET /data/a?1612345678", ("x-amz-checksum-crc32", "AAAAAA=="), ""),
        ("GET /data?list-type=2&metadata=true", ("x-amz-optional-object-attributes", "RestoreStatus"), ""),
        ("PUT /data?lifecycle", minimum, RULES),
        ("PUT /tagged", ("x-amz-of-a-later-release", "1"), TAGS),
        ("DELETE /data?policy", ("x-amz-expected-bucket-owner", "holdfast"), ""),
    ] {
        assert_eq!(code(&client, request, &[header], body).await?, "OK", "{request} with {header:?}");
    }
    assert_eq!(client.send("GET /data?lifecycle&withUpdatedAt=true", &[], "").await?.header(minimum.0), minimum.1);
    assert_eq!(client.send("GET /tagged?tagging", &[], "").await?.values("Value"), ["b"]);
    assert_eq!(
        client.send("GET /data?encoding-type=url&prefix=c%2B%2B%25", &[], "").await?.values("Prefix"),
        ["c%2B%2B%25"]
    );
    client.put("data/a?acl", client.get("data/a?acl").await?).await?;
    let deleted = client.send("POST /data?delete", &[], DELETIONS).await?.success()?;
    assert_eq!([deleted.values("Key").concat(), deleted.values("Code").concat()], ["ab", "InvalidArgument"]);

    let url = cluster.must(&["s3", "presign", STORE, "data/a", "--key", "owner"]);
    let response = send_raw("GET", &url, "\r\n", false).await?;
    for line in ["Content-Length: 4", "Content-Type: image/png", "ETag: ", "x-amz-meta-note: kept"] {
        assert!(response.contains(line), "{line} is not in {response}");
    }
    let unchanged = client.send("GET /data/a", &[("if-none-match", "*")], "").await?;
    assert_eq!((unchanged.status, unchanged.header("cache-control")), (304, "max-age=60".into()));

    let (server, _) = client.urls[0].rsplit_once(':').unwrap();
    let metrics = send_raw("GET", &format!("{server}:7778/metrics"), "\r\n", false).await?;
    assert!(metrics.contains(r#"name="x-amz-of-a-later-release"} 1"#), "{metrics}");
    Ok(())
}
