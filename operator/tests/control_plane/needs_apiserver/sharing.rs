//! A raw volume on several Kubernetes nodes, through the CSI controller and real storage nodes.

use holdfast_csi_driver::csi::controller_client::ControllerClient;
use holdfast_csi_driver::csi::volume_capability::access_mode::Mode;
use holdfast_csi_driver::csi::volume_capability::{AccessMode, AccessType, BlockVolume};
use holdfast_csi_driver::csi::{self, VolumeCapability};
use serde_json::{Value, json};
use tonic::Code;

use super::failover::{bound_claim, pod};
use super::{disk, members};
use crate::csi::{Controller, OTHER_WORKER, WORKER, add_node};
use crate::nodes::{Member, run};
use crate::objects::{clusters, volumes};
use crate::servers::{Process, Servers};

const READER: &str = "worker-3";

#[tokio::test]
async fn a_silent_writer_without_a_pod_is_fenced_before_another_node_gets_the_volume() {
    let servers = Servers::start().await;
    let members: Vec<Member> = members("main").into_iter().take(3).collect();
    let _operator = servers.operator(&members.iter().map(Member::host).collect::<Vec<_>>());
    let clusters = clusters(&servers.client);
    clusters.create("main", json!({"storage": disk("1Gi"), "update": {"type": "OnDelete"}})).await;
    let mut processes: Vec<Process> = Vec::new();
    for member in &members {
        processes.push(run(&servers, member).await);
    }
    clusters.until_condition("main", "Ready", "True", "Ready").await;
    // No kubelet reports them as ready.
    for worker in [WORKER, OTHER_WORKER, READER] {
        add_node(&servers, worker).await;
    }
    let controller = Controller::start(&servers).await;
    let volume = bound_claim(&servers, "disk").await;
    let client = ControllerClient::new(controller.channel().await);
    let publish = async |node: &str, mode: Mode| {
        let (access_mode, access_type) =
            (Some(AccessMode { mode: mode.into() }), Some(AccessType::Block(BlockVolume {})));
        let request = csi::ControllerPublishVolumeRequest {
            volume_id: volume.clone(),
            node_id: node.into(),
            volume_capability: Some(VolumeCapability { access_mode, access_type }),
            ..Default::default()
        };
        client.clone().controller_publish_volume(request).await.map(|answer| answer.into_inner().publish_context)
    };
    let holders = || {
        let volume: Value = serde_json::from_str(&servers.holdfast(&["volume", "get", &volume, "--json"])).unwrap();
        volume["attachments"]
            .as_array()
            .unwrap()
            .iter()
            .map(|attachment| attachment["holder"].clone())
            .collect::<Vec<_>>()
    };

    pod(&servers, "guest", &["disk"]).await;
    let first = publish(WORKER, Mode::MultiNodeMultiWriter).await.unwrap();
    assert_eq!(publish(READER, Mode::MultiNodeReaderOnly).await.unwrap()["readOnly"], "true");
    assert_eq!(publish(WORKER, Mode::MultiNodeMultiWriter).await.unwrap(), first);
    assert_eq!(publish(READER, Mode::MultiNodeMultiWriter).await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(holders(), [WORKER, READER], "a writer with a pod stays");
    let listed = |object: &kube::api::DynamicObject| {
        (object.data["status"]["sharedAttachments"][1]["node"] == READER).then_some(())
    };
    volumes(&servers.client).until(&volume, "the status lists both nodes", listed).await;

    servers.kubectl(&["--namespace", "default", "delete", "pod", "guest", "--wait=false"], "");
    publish(OTHER_WORKER, Mode::MultiNodeMultiWriter).await.unwrap();
    assert_eq!(holders(), [READER, OTHER_WORKER]);
    let request = csi::ControllerUnpublishVolumeRequest {
        volume_id: volume.clone(),
        node_id: READER.into(),
        ..Default::default()
    };
    client.clone().controller_unpublish_volume(request).await.unwrap();
    assert_eq!(holders(), [OTHER_WORKER]);
}
