//! Public access, forms, imported keys, and the keys of clients for encryption.

use anyhow::{Context, Result};
use holdfast_testkit_s3::Client;
use serde_json::json;

use super::{MIB, STORE, check, code, send_raw, start};
use crate::harness::temporary_directory;

/// The secret `password` has signed it: until 2099, files of up to 10 bytes for the keys `data/in/…`.
const SIGNED_FIELDS: [(&str, &str); 3] = [
    ("AWSAccessKeyId", "former-id"),
    (
        "policy",
        "eyJleHBpcmF0aW9uIjoiMjA5OS0wMS0wMVQwMDowMDowMFoiLCJjb25kaXRpb25zIjpbeyJidWNrZXQiOiJkYXRhIn\
         0sWyJzdGFydHMtd2l0aCIsIiRrZXkiLCJpbi8iXSxbImNvbnRlbnQtbGVuZ3RoLXJhbmdlIiwwLDEwXV19",
    ),
    ("signature", "OhBZkxZsBESTCy43iv2gKC0K0ic="),
];

fn customer_key<'a>(key: &'a str, md5: &'a str) -> [(&'a str, &'a str); 3] {
    [
        ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
        ("x-amz-server-side-encryption-customer-key", key),
        ("x-amz-server-side-encryption-customer-key-md5", md5),
    ]
}

/// Every server answers a request without a signature with this text.
async fn assert_strangers_get(client: &Client, path: &str, expected: &str) -> Result<()> {
    for url in &client.urls {
        let response = send_raw("GET", &format!("{url}/{path}"), "\r\n", false).await?;
        assert!(response.contains(expected), "{path}: {response}");
    }
    Ok(())
}

async fn post_form(client: &Client, fields: &[(&str, &str)], end: &str) -> Result<String> {
    let field = |(name, value): &(_, _)| {
        format!("--b\r\nContent-Disposition: form-data; name={name}; filename=\"a b\"\r\n\r\n{value}\r\n")
    };
    let body = SIGNED_FIELDS.iter().chain(fields).map(field).collect::<String>() + end;
    let rest = format!("content-type: multipart/form-data; boundary=b\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    send_raw("POST", &format!("{}/data", client.urls[0]), &rest, false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_advice_makes_a_bucket_public_and_a_cached_object_obeys_each_change_at_once() -> Result<()> {
    let (cluster, client) = start(&["--size", "64Mi", "--plain-http"], &[]).await?;
    client.put("data/page", "hello").await?;
    let policy = |effect| {
        let actions = ["s3:GetObject", "s3:ListBucket"];
        json!({ "Statement": { "Effect": effect, "Principal": "*", "Action": actions, "Resource": "arn:aws:s3:::data*" } }).to_string()
    };
    for who in ["the store", "the bucket"] {
        let message = client.send("PUT /data?policy", &[], policy("Allow")).await?.values("Message").concat();
        assert!(message.starts_with(who), "{message}");
        let advice = message.split_once("`holdfast ").context("there is no advice")?.1.replace("STORE", STORE);
        cluster.must(&advice.trim_end_matches('`').split(' ').collect::<Vec<_>>());
        assert_strangers_get(&client, "data/page", "AccessDenied").await?;
    }
    for (effect, expected) in [("Allow", "hello"), ("Deny", "AccessDenied"), ("Allow", "hello")] {
        client.put("data?policy", policy(effect)).await?;
        assert_strangers_get(&client, "data/page", expected).await?;
    }
    client.send("DELETE /data?policy", &[], "").await?.success()?;
    client.send("PUT /data/page?acl", &[("x-amz-acl", "public-read")], "").await?.success()?;
    client.send("PUT /data/copy", &[("x-amz-copy-source", "data/page")], "").await?.success()?;
    assert_strangers_get(&client, "data/page", "hello").await?;
    assert_strangers_get(&client, "data/copy", "AccessDenied").await?;
    cluster.must(&["s3", "set", STORE, "--allow-public", "None"]);
    assert_strangers_get(&client, "data/page", "AccessDenied").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_form_of_an_imported_key_stores_only_what_its_policy_allows() -> Result<()> {
    let (cluster, client) = start(&["--size", "64Mi", "--plain-http"], &[]).await?;
    let home = temporary_directory();
    let path = home.path().join("secret").display().to_string();
    let import = |secret: &str| {
        std::fs::write(&path, secret).unwrap();
        cluster.must(&["s3", "key", "create", STORE, "web", "--id", "former-id", "--secret-file", &path]);
        cluster.must(&["s3", "key", "allow", STORE, "web", "data", "write"]);
    };
    import("\u{feff}password\r\n");
    let key = ("key", "in/${filename}");
    let file = ("file", "content");
    for (fields, end, expected) in [
        (&[("key", "out/a"), file][..], "--b--", "AccessDenied"),
        (&[key, ("key", "out/a"), file], "--b--", "MalformedPOSTRequest"),
        (&[key, ("x-amz-meta-a", "b"), file], "--b--", "AccessDenied"),
        (&[key, ("x-ignore-a", &"a".repeat(70_000)), file], "--b--", "MaxPostPreDataLengthExceededError"),
        (&[key, ("file", "eleven bytes")], "--b--", "EntityTooLarge"),
        (&[key, file, file], "--b--", "InvalidArgument"),
        (&[key, file], "--b", "MalformedPOSTRequest"),
        (&[key, file], "--b-- more of the file", "MalformedPOSTRequest"),
    ] {
        let response = post_form(&client, fields, end).await?;
        assert!(response.contains(expected), "{expected} is not in {response}");
    }
    assert_eq!(check(&cluster, STORE)["objects"], 0);
    let response = post_form(&client, &[key, file, ("submit", "Send")], "--b--\r\n").await?;
    assert!(response.contains(&format!("Location: {}/data/in/a%20b", client.urls[0])), "{response}");
    assert_eq!(client.get("data/in/a%20b").await?, "content");

    // The server knows the former secret each time.
    for (secret, expected) in
        [("another secret", ["InvalidAccessKeyId", "SignatureDoesNotMatch"]), ("password", ["204 No Content"; 2])]
    {
        cluster.must(&["s3", "key", "delete", STORE, "web"]);
        import(secret);
        for _ in 0..2 {
            let response = post_form(&client, &[key, file], "--b--").await?;
            assert!(expected.iter().any(|text| response.contains(text)), "{response}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_object_with_the_key_of_a_client_is_read_and_copied_only_with_that() -> Result<()> {
    let (cluster, client) = start(&["--size", "64Mi"], &[]).await?;
    let key = customer_key("AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=", "4Funlf7OsLF0HL+vKU+fkg==");
    let other_key = customer_key("AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=", "F3apf5enN9TQbA8CaOS4/g==");
    let data = "secret ".repeat(MIB / 4);
    let id = client.send("POST /data/a?uploads", &key, "").await?.success()?.values("UploadId").concat();
    let put_part = format!("PUT /data/a?uploadId={id}&partNumber=1");
    let etag = client.send(&put_part, &key, data.clone()).await?.success()?.header("etag");
    assert_eq!(
        [code(&client, &put_part, &[], "x").await?, code(&client, &put_part, &other_key, "x").await?],
        ["InvalidRequest", "InvalidArgument"]
    );
    assert_eq!(
        client.send(&format!("GET /data/a?uploadId={id}"), &[], "").await?.success()?.values("ChecksumCRC64NVME"),
        [""; 0]
    );
    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    );
    let completed = client.send(&format!("POST /data/a?uploadId={id}"), &[], parts).await?;
    assert_eq!(completed.values("Location"), [format!("{}/data/a", client.urls[0])]);

    assert!(client.send("GET /data/a", &key, "").await?.body == data);
    assert_eq!(code(&client, "GET /data/a", &[], "").await?, "InvalidRequest");
    assert_eq!(code(&client, "GET /data/a", &other_key, "").await?, "InvalidArgument");
    let mut copy = vec![("x-amz-copy-source", "data/a")];
    assert_eq!(code(&client, "PUT /data/plain", &copy, "").await?, "InvalidRequest");
    let of_source = key.map(|(name, value)| (name.replace("x-amz-", "x-amz-copy-source-"), value));
    copy.extend(of_source.iter().map(|(name, value)| (name.as_str(), *value)));
    assert_ne!(client.send("PUT /data/plain", &copy, "").await?.success()?.values("ETag"), [etag]);
    assert!(client.get("data/plain").await? == data);
    copy.extend(other_key);
    client.send("PUT /data/a", &copy, "").await?.success()?;
    assert!(client.send("GET /data/a", &other_key, "").await?.body == data);
    check(&cluster, STORE);
    Ok(())
}
