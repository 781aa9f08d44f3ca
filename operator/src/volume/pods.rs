//! The pods that use a claim, for the status of its Volume. All volumes of a namespace share one list of its pods, so the
//! load on the API server does not grow with their number.

use std::time::Duration;

use holdfast_crds::Volume;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{Api, ListParams};
use tokio::time::Instant;

use super::error::VolumeError;
use super::status::{self, Seen};
use crate::context::{ClaimUsers, Context};
use crate::pods::by_claim;

/// How long a list serves volumes whose attachment has not changed. People read the result, and nothing else depends on it.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// Most pods of a namespace that are read.
const PODS_MAX: u32 = 1000;

/// `None`: they are unknown. Pods are listed only while the volume is attached. A share without a server has none
/// exactly if its claim is gone.
pub async fn of_volume(context: &Context, object: &Volume, seen: &Seen) -> Result<Option<Vec<String>>, VolumeError> {
    let (Some((namespace, claim)), Some(volume)) = (status::claim(object), &seen.volume) else { return Ok(None) };
    if volume.unserved.is_some() {
        let claims = Api::<PersistentVolumeClaim>::namespaced(context.client.clone(), &namespace);
        return Ok(claims.get_metadata_opt(&claim).await?.is_none().then(Vec::new));
    }
    if volume.attached_to.is_empty() {
        return Ok(Some(Vec::new()));
    }
    let attachment = object.status.as_ref().and_then(|status| status.attachment.as_ref());
    let is_same = attachment.is_some_and(|known| u64::try_from(known.epoch) == Ok(volume.epoch));
    let kept = {
        let lists = &mut context.shared().claim_users;
        lists.retain(|_, list| list.read_at.elapsed() < KEPT_FOR);
        lists.get(&namespace).filter(|_| is_same).map(|list| list.pods.get(&claim).cloned().unwrap_or_default())
    };
    if kept.is_some() {
        return Ok(kept);
    }
    // Served from the API server's cache.
    let every = ListParams::default().limit(PODS_MAX).match_any();
    let read_at = Instant::now();
    let pods = by_claim(&Api::<Pod>::namespaced(context.client.clone(), &namespace).list(&every).await?.items);
    let own = pods.get(&claim).cloned().unwrap_or_default();
    context.shared().claim_users.insert(namespace, ClaimUsers { read_at, pods });
    Ok(Some(own))
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_kubernetes::api_server::ApiServer;
    use holdfast_wire_api::v1;
    use serde_json::json;

    use super::*;
    use crate::cluster::build::tests::settings;
    use crate::cluster::subscription;

    #[tokio::test]
    async fn volumes_of_a_namespace_share_one_list_of_pods_until_an_attachment_changes() {
        let api = ApiServer::default();
        let context = Context::new(api.client(), settings(), subscription::channel().0);
        let create_pod = |name: &str, claim: &str| {
            let volumes = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": claim } }]);
            let metadata = json!({ "namespace": "shop", "name": name });
            api.put("pods", json!({ "metadata": metadata, "spec": { "containers": [], "volumes": volumes } }));
        };
        let users = async |claim: &str, epoch: u64| {
            let object = serde_json::from_value(json!({
                "metadata": { "name": claim, "annotations": { "holdfast.dev/pvc-namespace": "shop", "holdfast.dev/pvc": claim } },
                "spec": { "clusterRef": { "namespace": "storage", "name": "main" }, "size": "1Gi" },
                "status": { "attachment": { "node": "worker-1", "epoch": 1 } },
            }));
            let volume = v1::Volume { attached_to: "worker-1".into(), epoch, ..v1::Volume::default() };
            let seen = Seen { volume: Some(volume), ..Seen::default() };
            of_volume(&context, &object.unwrap(), &seen).await.unwrap().unwrap()
        };
        create_pod("a-0", "a");
        create_pod("b-0", "b");
        assert_eq!(users("a", 1).await, ["a-0"]);
        create_pod("b-1", "b");
        assert_eq!(users("b", 1).await, ["b-0"], "the pods were not listed again");
        assert_eq!(users("b", 2).await, ["b-0", "b-1"]);
    }
}
