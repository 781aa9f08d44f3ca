//! Runs the Deployment of a mover as a plain process, as the controllers of Kubernetes and a kubelet would.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use holdfast_testkit_kubernetes::api_server::ApiServer;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PodSpec, Secret};
use serde_json::json;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POD: &str = "storage/mover";

/// The process is killed when this is dropped.
struct Container(Child);

impl Drop for Container {
    fn drop(&mut self) {
        // The process may have ended already.
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// The pod is replaced when its template changes, or when it is deleted. Its mounts are below `directory/mover`.
pub async fn run(api: ApiServer, program: PathBuf, directory: PathBuf, address: String) {
    let mut container = None;
    let mut running_template = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(deployment) = api.list("deployments").pop() else { continue };
        let template = serde_json::from_value::<Deployment>(deployment).unwrap().spec.template;
        if container.is_some() && running_template.as_ref() == Some(&template) && api.get("pods", POD).is_some() {
            continue;
        }
        container = None;
        let spec = template.spec.as_ref().unwrap();
        let mut claims = spec.volumes.iter().flatten().filter_map(|volume| volume.persistent_volume_claim.as_ref());
        let missing_claim =
            claims.find(|claim| api.get("persistentvolumeclaims", &format!("storage/{}", claim.claim_name)).is_none());
        let status = if let Some(claim) = missing_claim {
            let message = format!("persistentvolumeclaim {:?} not found", claim.claim_name);
            let condition = json!({ "type": "PodScheduled", "status": "False", "message": message });
            json!({ "conditions": [condition] })
        } else {
            container = Some(start(&api, &program, &directory.join("mover"), &address, spec));
            json!({ "podIP": address, "containerStatuses": [{ "name": "mover", "ready": true }] })
        };
        api.apply("pods", POD, json!({ "metadata": template.metadata, "status": status }));
        running_template = Some(template);
    }
}

pub fn secret_entries(api: &ApiServer, name: &str) -> BTreeMap<String, String> {
    let secret: Secret = serde_json::from_value(api.get("secrets", &format!("storage/{name}")).unwrap()).unwrap();
    secret.data.unwrap().into_iter().map(|(key, value)| (key, String::from_utf8(value.0).unwrap())).collect()
}

fn start(api: &ApiServer, program: &Path, root: &Path, address: &str, pod: &PodSpec) -> Container {
    let container = &pod.containers[0];
    let on_host =
        |text: &str| if text.starts_with('/') { format!("{}{text}", root.display()) } else { text.to_owned() };
    for mount in container.volume_mounts.iter().flatten() {
        let directory = PathBuf::from(on_host(&mount.mount_path));
        fs::create_dir_all(&directory).unwrap();
        let volume = pod.volumes.iter().flatten().find(|volume| volume.name == mount.name).unwrap();
        if let Some(secret) = &volume.secret {
            for (name, content) in secret_entries(api, secret.secret_name.as_ref().unwrap()) {
                fs::write(directory.join(name), content).unwrap();
            }
        }
    }
    let mut command = Command::new(program);
    command.env_clear().env("HOLDFAST_BACKUP_KEEP_PRIORITY", "1");
    for argument in container.args.iter().flatten() {
        command.args(argument.replace("[::]", address).splitn(2, '=').map(on_host));
    }
    for variable in container.env.iter().flatten() {
        command.env(&variable.name, on_host(variable.value.as_ref().unwrap()));
    }
    for source in container.env_from.iter().flatten() {
        command.envs(secret_entries(api, &source.secret_ref.as_ref().unwrap().name));
    }
    Container(command.spawn().unwrap())
}
