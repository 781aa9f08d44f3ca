//! What `explain`, `status`, metrics, logs and `support-bundle` say about services.

use std::process::Command;

use anyhow::ensure;
use holdfast_reasons::Reason;
use holdfast_service_names::Kind;
use holdfast_testkit_cluster::{Advice, wait_for};
use holdfast_views::service::when_full;

use super::site::Site;

/// `advice_for` gets the command that must explain the service once that refuses its user with `refusal`.
fn fill_and_grow(site: &Site, size: &str, refusal: &str, advice_for: impl Fn(&str) -> anyhow::Result<Advice>) {
    site.create("app", size);
    let user = site.connect("app");
    let mut item = 0;
    let fill = || loop {
        match user.try_put(item) {
            Ok(()) => item += 1,
            Err(error) if format!("{error:#}").contains(refusal) => return Ok(()),
            Err(error) => return Err(error),
        }
    };
    wait_for("the service is full", fill).unwrap();
    let by_name = format!("explain {} app", site.kind.command());
    let advice = [&by_name, "explain cluster", "status"].map(|command| advice_for(command).unwrap());
    assert_eq!(site.json("KIND get app")["reason"]["code"], when_full(site.kind).0.code());
    assert_refusal_is_counted_and_logged(site);
    if site.kind == Kind::TableStore {
        user.assert_items(&Vec::from_iter(0..item));
        user.delete_from_table(item - 1);
        // Full again, so that only growth makes room for the next one.
        user.put(item - 1);
        user.try_put(item).unwrap_err();
    }
    site.run(&advice[0].command(site.kind.command()).replace("SIZE", "256Mi"));
    site.cluster.wait_remedied(advice).unwrap();
    user.put(item);
    user.assert_items(&Vec::from_iter(0..=item));
}

fn assert_refusal_is_counted_and_logged(site: &Site) {
    let (methods, code): (&[&str], _) = match site.kind {
        Kind::Share => (&["Write", "Create"], "ENOSPC"),
        Kind::Keyspace => (&["Put"], "ResourceExhausted"),
        Kind::S3Store => (&["PutObject"], "InsufficientStorage"),
        Kind::TableStore => (&["PutItem"], "TableStoreFull"),
    };
    let is_counted = || {
        let requests =
            |method: &str, code: &str| site.metric("requests_total", &format!(",method={method:?},code={code:?}"));
        ensure!(requests(methods[0], "OK")? > 1.0 && methods.iter().any(|method| requests(method, code).is_ok()));
        ensure!(site.metric("request_duration_seconds_sum", &format!(",method={:?}", methods[0]))? > 0.0);
        ensure!(site.metric("refusing", "")? > 0.0);
        Ok(())
    };
    wait_for("the metrics have the refusal", is_counted).unwrap();
    let log = site.cluster.log(&format!("{}-0", site.kind.pool()));
    let parts = ["service{name=\"app\"}", "access_log", code, "client="];
    assert!(log.lines().any(|line| parts.iter().all(|part| line.contains(part))), "{log}");
}

#[test]
fn a_full_share_is_explained_and_grows_needs_root_needs_fuse() {
    let site = Site::start(Kind::Share);
    fill_and_grow(&site, "32Mi", "No space", |command| site.cluster.advice_for(Reason::ShareFull, command, "grow it"));
}

#[test]
fn a_full_keyspace_is_explained_and_grows() {
    let site = Site::start(Kind::Keyspace);
    let advice_for = |command: &str| site.cluster.advice_for(Reason::KeyspaceFull, command, "grow it");
    fill_and_grow(&site, "2Mi", "space exceeded", advice_for);
}

#[test]
fn a_full_s3_store_is_explained_and_grows() {
    let site = Site::start(Kind::S3Store);
    let advice_for = |command: &str| site.cluster.advice_for(Reason::StoreFull, command, "grow it");
    fill_and_grow(&site, "64Mi", "InsufficientStorage", advice_for);
}

#[test]
fn a_full_table_store_is_explained_and_grows() {
    let site = Site::start(Kind::TableStore);
    let advice_for = |command: &str| site.cluster.advice_for(Reason::TableStoreFull, command, "grow it");
    // The refusal of a client has the same advice.
    fill_and_grow(&site, "64Mi", "`holdfast tables set NAME --size SIZE`", advice_for);
}

#[test]
fn a_service_is_explained_before_it_is_full() {
    let site = Site::start(Kind::Keyspace);
    site.create("app", "560Ki");
    site.connect("app").put(0);
    let advice = site.cluster.advice_for(Reason::ServiceFilling, "explain volume app", "grow it").unwrap();
    site.run(&advice.command("keyspace set").replace("SIZE", "1Mi"));
    site.cluster.wait_remedied([advice]).unwrap();
}

#[test]
fn a_support_bundle_has_state_and_logs_but_no_keys_also_of_a_cluster_that_is_down() {
    let site = Site::start(Kind::S3Store);
    site.create("app", "64Mi");
    site.connect("app").put(0);
    let [_, secret, _] = site.cluster.s3_key("app", "user").unwrap();
    let content_of_bundle = |name: &str| {
        let path = site.cluster.dir().join(name);
        let arguments = ["support-bundle", "--to", path.to_str().unwrap()];
        site.cluster.run(&arguments).unwrap();
        assert!(site.cluster.run(&arguments).unwrap_err().to_string().contains("is not overwritten"));
        String::from_utf8(Command::new("tar").arg("-xzOf").arg(&path).output().unwrap().stdout).unwrap()
    };
    let log = std::fs::read_to_string(site.cluster.dir().join("node-0.log")).unwrap();
    let content = content_of_bundle("first bundle.tar.gz");
    assert!(!log.is_empty() && content.contains(&log) && content.contains(r#""name": "app-s3-1""#));
    assert!(!content.contains(&secret) && !content.contains("PRIVATE KEY"));
    assert!(site.cluster.log("s3-0").contains("data/0") && !content.contains("data/0"));

    site.cluster.run(&["dev", "node", "stop", "node-0", "--dir", site.cluster.dir().to_str().unwrap()]).unwrap();
    let content = content_of_bundle("second.tar.gz");
    assert!(content.contains(&log) && content.contains(r#""error": "holdfast: "#));
}
