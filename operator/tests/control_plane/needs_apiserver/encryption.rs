//! The wrapping key of encrypted volumes is replaced.

use holdfast_encryption_cipher::UserKey;
use kube::ResourceExt as _;
use serde_json::json;

use super::{disk, refused_change, volume};
use crate::csi::Controller;
use crate::nodes::{Member, run};
use crate::objects::{clusters, volumes};
use crate::servers::{NAMESPACE, Servers};

#[tokio::test]
async fn a_volume_that_only_its_snapshots_keep_gets_the_new_wrapping_key_and_may_change_its_provider() {
    let servers = Servers::start().await;
    let member = Member { cluster: "main", group: "main", ordinal: 0, index: 1 };
    let _operator = servers.operator(&[member.host()]);
    let (clusters, volumes) = (clusters(&servers.client), volumes(&servers.client));
    let (old, new) = (UserKey::generate(), UserKey::generate());
    let entry = format!("--from-literal=key={}", old.reveal());
    servers.kubectl(&["--namespace", NAMESPACE, "create", "secret", "generic", "wrapping", &entry], "");
    let spec = json!({
        "members": {"replicas": 1},
        "defaults": {"replicas": 1},
        "storage": disk("1Gi"),
        "encryption": {"secretName": "wrapping"},
    });
    clusters.create("main", spec).await;
    let _node = run(&servers, &member).await;
    clusters.until_condition("main", "Ready", "True", "Ready").await;
    // The command line uses its certificate.
    let _controller = Controller::start(&servers).await;
    let only_in_use = async |key: &UserKey| {
        let counts = json!({ key.name(): 1 });
        clusters
            .until("main", "one key is in use", |cluster| {
                (cluster.data["status"]["wrappingKeys"] == counts).then_some(())
            })
            .await;
    };

    volumes.create("data", volume("64Mi", json!({"encryption": "secret"}))).await;
    only_in_use(&old).await;
    let excluded = "velero.io/exclude-from-backup";
    volumes.until("data", "Velero leaves it out", |object| object.labels().contains_key(excluded).then_some(())).await;
    servers.holdfast(&["snapshot", "create", "data", "monday"]);
    volumes.delete("data").await;
    volumes.until_condition("data", "DeletionBlocked", "True", "HasSnapshots").await;
    let both = json!({"stringData": {"key": new.reveal(), "former": old.reveal()}}).to_string();
    servers.kubectl(&["--namespace", NAMESPACE, "patch", "secret", "wrapping", "--patch", &both], "");
    only_in_use(&new).await;

    volumes.change("data", json!({"encryption": "kms"})).await;
    refused_change(&volumes, "data", json!({"encryption": null}), "the encryption of a volume cannot be changed").await;
}
