use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt as _};

use super::*;

#[tokio::test]
async fn applied_objects_are_selected_by_namespace_and_labels() {
    let server = ApiServer::default();
    let api = |namespace| Api::<ConfigMap>::namespaced(server.client(), namespace);
    for (namespace, name, labels) in [
        ("shop", "a", json!({ "holdfast.dev/schedule": "daily", "tier": "db" })),
        ("shop", "b", json!({ "holdfast.dev/schedule": "hourly" })),
        ("work", "a", json!({})),
    ] {
        let patch = Patch::Apply(json!({ "metadata": { "name": name, "labels": labels } }));
        api(namespace).patch(name, &PatchParams::apply("test"), &patch).await.unwrap();
    }
    let select = async |api: Api<ConfigMap>, labels: &str| -> Vec<String> {
        let objects = api.list(&ListParams::default().labels(labels)).await.unwrap();
        objects.iter().map(|object| format!("{}/{}", object.namespace().unwrap(), object.name_any())).collect()
    };
    assert_eq!(select(Api::all(server.client()), "").await, ["shop/a", "shop/b", "work/a"]);
    assert_eq!(select(api("work"), "").await, ["work/a"]);
    assert_eq!(select(api("shop"), "holdfast.dev/schedule").await, ["shop/a", "shop/b"]);
    assert_eq!(select(api("shop"), "holdfast.dev/schedule=daily,tier").await, ["shop/a"]);
    server.delete("configmaps", "shop/a");
    assert!(api("shop").get_opt("a").await.unwrap().is_none());
    assert!(api("work").get_opt("a").await.unwrap().is_some());
}
