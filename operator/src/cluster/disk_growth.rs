//! Grows the claims of storage nodes to the size of the spec. Each storage node then grows its file by itself.

use holdfast_crds::quantity;
use holdfast_reasons::Reason;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

use super::observed::Observed;
use super::plan::{Effect, Note};
use super::validate::ValidCluster;
use crate::apply;
use crate::context::Context;

/// Returns why a disk does not get the size of the spec, if one does not.
pub async fn grow_claims(
    context: &Context,
    cluster: &ValidCluster,
    observed: &Observed,
) -> Result<Option<Note>, kube::Error> {
    let claims = Api::<PersistentVolumeClaim>::namespaced(context.client.clone(), &cluster.layout.namespace);
    let mut problem = None;
    for (pod, group) in cluster.members() {
        let desired_bytes = group.disk.claim_bytes();
        if let Some(first_bytes) = observed.template_bytes.get(&group.name).filter(|bytes| **bytes > desired_bytes) {
            let size = quantity::exact(*first_bytes).0;
            problem =
                Some(format!("the disks of the group {} cannot shrink: set their size to at least {size}", group.name));
        }
        let name = cluster.layout.claim_of(&pod);
        let claim =
            observed.claims.get(&name).filter(|claim| claim.disk.is_some() && !claim.leaving && !group.disk.is_local());
        let Some(present_bytes) = claim.and_then(|claim| claim.requested_bytes).filter(|bytes| *bytes < desired_bytes)
        else {
            continue;
        };
        let larger = json!({ "spec": { "resources": { "requests": { "storage": quantity::exact(desired_bytes) } } } });
        if let Err(error) = claims.patch(&name, &PatchParams::default(), &Patch::Merge(larger)).await {
            problem = Some(format!(
                "the claim {name} cannot grow: {}; set allowVolumeExpansion in its StorageClass, or set the size back to {}",
                apply::refusal(&error).ok_or(error)?,
                quantity::exact(present_bytes).0
            ));
        }
    }
    Ok(problem.map(|message| Note::new(Effect::Degraded, Reason::DiskCannotGrow, message)))
}

#[cfg(test)]
mod tests {
    use holdfast_testkit_kubernetes::api_server::ApiServer;

    use super::*;
    use crate::cluster::build::tests::settings;
    use crate::cluster::observed::Claim;
    use crate::cluster::{plan, subscription, validate};

    fn cluster(size: &str) -> ValidCluster {
        let metadata = json!({ "namespace": "storage", "name": "main", "uid": "1" });
        let object =
            json!({ "metadata": metadata, "spec": { "storage": { "volumeClaimTemplate": { "size": size } } } });
        validate::validate(&serde_json::from_value(object).unwrap()).unwrap()
    }

    #[tokio::test]
    async fn claims_and_files_grow_while_the_immutable_template_keeps_its_size() {
        let api = ApiServer::default();
        let context = Context::new(api.client(), settings(), subscription::channel().0);
        let name = cluster("2Gi").layout.claim_of("main-main-0");
        api.apply("persistentvolumeclaims", &format!("storage/{name}"), json!({ "spec": {} }));
        let mut observed = Observed::default();
        observed.template_bytes.insert("main".into(), 2 << 30);
        observed
            .claims
            .insert(name, Claim { disk: Some("pv".into()), requested_bytes: Some(2 << 30), ..Claim::default() });

        let refusal = grow_claims(&context, &cluster("1Gi"), &observed).await.unwrap().unwrap();
        assert!(refusal.message.ends_with("set their size to at least 2Gi"), "{refusal:?}");
        assert_eq!(grow_claims(&context, &cluster("16Gi"), &observed).await.unwrap(), None);
        assert_eq!(api.list("persistentvolumeclaims")[0]["spec"]["resources"]["requests"]["storage"], "16Gi");
        let objects = plan::desired_objects(&cluster("16Gi"), &settings(), &observed, &Default::default(), true);
        let set = &objects.iter().find(|object| object.kind() == "StatefulSet").unwrap().0["spec"];
        assert_eq!(set["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"], "2Gi");
        let sizes = format!(r#""--disk-size={}","--grow-disk-to={}""#, 1920u64 << 20, 15u64 << 30);
        assert!(set["template"].to_string().contains(&sizes), "{set}");
    }
}
