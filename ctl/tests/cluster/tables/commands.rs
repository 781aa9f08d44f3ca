//! What `holdfast tables` promises about keys, settings and copies.

use anyhow::Result;
use holdfast_testkit_tables::Client;
use serde_json::json;

use super::{SERVE, new_key_file, words};
use crate::harness::{Cluster, temporary_directory};
use crate::refusals::refused;

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T>, text: &str) {
    let error = format!("{:#}", result.expect_err("it is refused"));
    assert!(error.contains(text), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_first_stores_share_their_key_and_other_keys_do_only_what_they_may() -> Result<()> {
    let cluster = Cluster::start_with_disks("4GiB", &["--serve=etcd,s3,tables", "--nodes=1"], &[]);
    let run = |line: &str| cluster.run(&words(line));
    let of_s3 = cluster.json(&words("s3 key get default admin --json"));
    let [id, secret] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| of_s3[name].as_str().unwrap());
    let exports = std::fs::read_to_string(cluster.dir().join("tables.env"))?;
    let url = exports.lines().find_map(|line| line.strip_prefix("export AWS_ENDPOINT_URL_DYNAMODB=")).unwrap();
    let admin = Client::new(vec![url.trim_matches('\'').into()], id, secret, "")?;
    admin.create_table("notes").await?;
    admin.put("notes", "a", "text").await?;
    let table = cluster.json(&words("tables get default --json"))["status"]["tables"][0].take();
    assert_eq!([&table["name"], &table["items"]], [&json!("notes"), &json!(1)]);

    cluster.must(&words("tables key create default app --access read"));
    let (app, _) = cluster.table_store("default", "app");
    assert_eq!(app.get("notes", "a").await?.as_deref(), Some("text"));
    assert_refused(app.delete("notes", "a").await, "AccessDenied");
    cluster.must(&words("tables key allow default app write"));
    app.delete("notes", "a").await?;
    assert_refused(app.create_table("more").await, "AccessDenied");
    cluster.must(&words("tables key delete default app"));
    assert_refused(app.get("notes", "a").await, "UnrecognizedClient");
    refused(&run("tables key delete default app"), "no such access key");

    let secret_file = cluster.dir().join("secret");
    std::fs::write(&secret_file, "another secret\n")?;
    let import =
        |id: &str| run(&format!("tables key create default twin --id {id} --secret-file {}", secret_file.display()));
    refused(&import(id), "identifier");
    refused(&import("a/b"), "must have 3 to 128");
    assert!(!cluster.must(&words("tables key list default --json")).contains(secret));

    cluster.must(&words("tables set default --tls required"));
    assert_refused(admin.get("notes", "a").await, "TLS");
    refused(&run("tables delete default"), "has 1 tables");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_copy_of_an_encrypted_store_has_new_settings_and_needs_all_its_parts() -> Result<()> {
    let home = temporary_directory();
    let environment = [("HOLDFAST_WRAPPING_KEY", new_key_file(home.path())?)];
    let cluster = Cluster::start_with_disks("16GiB", &[SERVE, "--nodes=1"], &environment);
    let run = |line: &str| cluster.run(&words(line));
    for line in [
        "tables create app --size 128Mi --replicas 1 --encrypt --tls optional",
        "tables set app --size 128Mi --parts 2",
    ] {
        cluster.must(&words(line));
        cluster.must(&words(line));
    }
    assert!(cluster.volume("app-tables-1")["encryption"].is_object());
    refused(&run("tables create app --size 128Mi --replicas 1"), "exists already");
    refused(&run("tables set app --parts 1"), "cannot lose one");
    refused(&run("tables set app --size 64Mi"), "cannot shrink");
    cluster.must(&words("tables key create app user"));
    let (client, _) = cluster.table_store("app", "user");
    client.create_table("notes").await?;
    client.put("notes", "a", "text").await?;

    cluster.must(&words("snapshot create tables/app noon"));
    let copy = cluster.json(&words("tables create copy --from-snapshot app@noon --replicas 1 --json"));
    assert_eq!(copy["status"]["plainHttp"], false);
    assert_eq!(cluster.table_store("copy", "user").0.get("notes", "a").await?.as_deref(), Some("text"));
    let authority = |store: &str| std::fs::read(cluster.dir().join(format!("{store}-authority.crt")));
    assert_ne!(authority("app")?, authority("copy")?);

    refused(&run("volume delete copy-tables-1"), "holdfast tables delete copy");
    cluster.must(&words("volume delete copy-tables-1 --force"));
    cluster.wait_explained(["tables", "copy"], &["lacks one of its volumes"]);
    refused(&run("tables set copy --parts 2"), "is missing");

    // Only the second part would refuse its deletion.
    cluster.must(&words("snapshot delete app-tables-0 noon"));
    refused(&run("tables delete app --force"), "noon; delete each with `holdfast snapshot delete tables/app SNAPSHOT`");
    assert_eq!(client.get("notes", "a").await?.as_deref(), Some("text"));
    cluster.must(&words("snapshot delete tables/app noon"));
    cluster.must(&words("tables delete app --force"));
    Ok(())
}
