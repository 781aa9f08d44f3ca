//! The connection to the API server, and what both commands read from pods and errors.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_types::units::parse_interval;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ContainerState, Pod};
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::api::{DeleteParams, PostParams, Preconditions};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;

/// The program in the image.
pub const PROGRAM: &str = "holdfast-plugin";
/// The one container of each pod that these commands create.
pub const CONTAINER: &str = "holdfast";
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
const OPERATOR: &str = "holdfast-operator";
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub struct Access {
    /// The context of the kubeconfig (default: the current one)
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    /// The kubeconfig (default: that of kubectl)
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

/// How far the container of a pod is that runs once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With what it waits for.
    Pending(String),
    Running,
    Succeeded,
    /// With the cause.
    Failed(String),
}

impl Access {
    pub async fn connect(self) -> Result<Client> {
        let options = KubeConfigOptions { context: self.context, ..KubeConfigOptions::default() };
        let mut config = match self.kubeconfig {
            Some(path) => Config::from_custom_kubeconfig(Kubeconfig::read_from(path)?, &options).await?,
            None if options.context.is_some() => Config::from_kubeconfig(&options).await?,
            None => Config::infer().await.context("find a cluster: set KUBECONFIG, or use --kubeconfig")?,
        };
        config.read_timeout = Some(ANSWER_WITHIN);
        Client::try_from(config).context("create the Kubernetes client")
    }
}

impl Outcome {
    /// Other containers, which admission may have added, do not count.
    pub fn of(pod: &Pod) -> Outcome {
        let status = pod.status.clone().unwrap_or_default();
        let container = status.container_statuses.into_iter().flatten().find(|container| container.name == CONTAINER);
        let ContainerState { running, terminated, waiting } = container.and_then(|it| it.state).unwrap_or_default();
        if let Some(end) = terminated {
            if end.exit_code == 0 {
                return Outcome::Succeeded;
            }
            let error =
                end.message.as_deref().and_then(|log| log.lines().rev().find_map(|line| line.strip_prefix("error: ")));
            let reason = end.reason.unwrap_or_default();
            let fallback = || format!("its container has ended with the status {} ({reason})", end.exit_code);
            return Outcome::Failed(error.map_or_else(fallback, str::to_owned));
        }
        if status.phase.as_deref() == Some("Failed") {
            return Outcome::Failed(status.message.or(status.reason).unwrap_or_else(|| "its pod has failed".into()));
        }
        if running.is_some() {
            return Outcome::Running;
        }
        let of_container = waiting.and_then(|waiting| waiting.message.or(waiting.reason));
        let of_pod = status.conditions.into_iter().flatten().find_map(|condition| condition.message);
        Outcome::Pending(of_container.or(of_pod).unwrap_or_else(|| "Pending".into()))
    }
}

/// The given image, or else that of the installed operator.
pub async fn image_or_operators(client: &Client, given: Option<&str>) -> Result<String> {
    match given {
        Some(image) => Ok(image.to_owned()),
        None => {
            operator_image(client).await.context("name the image of Holdfast with --image, since no operator is found")
        }
    }
}

/// Anybody can give a Deployment the name of the operator, so only its ClusterRoleBinding shows where the real one is.
async fn operator_image(client: &Client) -> Result<String> {
    let binding = Api::<ClusterRoleBinding>::all(client.clone()).get(OPERATOR).await?;
    let namespace = binding.subjects.into_iter().flatten().find_map(|subject| subject.namespace);
    let operator = Api::<Deployment>::namespaced(client.clone(), &namespace.unwrap_or_default()).get(OPERATOR).await?;
    let pod = operator.spec.template.spec.unwrap_or_default();
    pod.containers.into_iter().find_map(|container| container.image).context("its pod has no image")
}

pub fn parse_timeout(text: &str) -> Result<Duration> {
    match parse_interval(text).map_err(anyhow::Error::msg)? {
        0 => Ok(Duration::MAX),
        seconds => Ok(Duration::from_secs(seconds.into())),
    }
}

pub fn dry_run() -> PostParams {
    PostParams { dry_run: true, ..PostParams::default() }
}

/// The message of the API server if it has refused a request, so that a repetition would fail too.
pub fn refusal(error: &anyhow::Error) -> Option<&str> {
    match error.downcast_ref() {
        Some(kube::Error::Api(status)) if matches!(status.code, 400 | 401 | 403 | 422) => Some(&status.message),
        _ => None,
    }
}

/// Deletes this object, and no later one of its name.
pub async fn delete<K>(api: &Api<K>, object: &K) -> Result<()>
where
    K: Resource + Clone + DeserializeOwned + std::fmt::Debug,
{
    let preconditions = Preconditions { uid: object.uid(), resource_version: None };
    match api.delete(&object.name_any(), &DeleteParams::default().preconditions(preconditions)).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        result => Ok(result.map(drop)?),
    }
}

/// An object from its JSON.
pub fn object<K: DeserializeOwned>(json: serde_json::Value) -> K {
    serde_json::from_value(json).expect("the JSON has the fields of the type")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn outcome(name: &str, state: &Value) -> Outcome {
        Outcome::of(&object(json!({ "status": { "containerStatuses": [{ "name": name, "state": state }] } })))
    }

    #[test]
    fn only_the_own_container_decides_and_its_error_is_the_cause() {
        let success = json!({ "terminated": { "exitCode": 0 } });
        assert_eq!(outcome(CONTAINER, &success), Outcome::Succeeded);
        assert_eq!(outcome("sidecar", &success), Outcome::Pending("Pending".into()));
        let failure = json!({ "terminated": { "exitCode": 1, "message": "{}\nerror: no space\n{}\n" } });
        assert_eq!(outcome(CONTAINER, &failure), Outcome::Failed("no space".into()));
        let kill = json!({ "terminated": { "exitCode": 137, "reason": "OOMKilled", "message": "{}\n" } });
        let cause = "its container has ended with the status 137 (OOMKilled)";
        assert_eq!(outcome(CONTAINER, &kill), Outcome::Failed(cause.into()));
    }
}
