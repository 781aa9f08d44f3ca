//! [`SecretClient`]: a pod that uses a service with nothing but a Secret.

use std::time::Duration;

use anyhow::Result;
use holdfast_e2e::command::{kubectl, run as command};
use holdfast_e2e::workload::run_beside;
use k8s_openapi::api::core::v1::Pod;
use kube::api::PostParams;
use serde_json::json;

use crate::environment::{Environment, ROLLOUT_TIMEOUT, STEP_TIMEOUT};
use crate::objects;
use crate::wait::{Seen, until};

const END_FILE: &str = "/tmp/end";

pub struct SecretClient<'a> {
    pub environment: &'a Environment<'a>,
    pub pod: &'a str,
    /// The command of `holdfast-e2e`.
    pub verb: &'a str,
}

impl SecretClient<'_> {
    pub async fn start(&self, secret: &str) -> Result<()> {
        let mut pod = serde_json::to_value(objects::idle(self.pod, &self.environment.run.tests_image)?)?;
        pod["spec"]["volumes"] = json!([{ "name": "volume", "secret": { "secretName": secret } }]);
        self.environment.work::<Pod>().create(&PostParams::default(), &serde_json::from_value(pod)?).await?;
        Ok(())
    }

    pub async fn run(&self, words: &[&str]) -> Result<String> {
        self.run_within(words, STEP_TIMEOUT).await
    }

    async fn run_within(&self, words: &[&str], limit: Duration) -> Result<String> {
        let exec = [
            "exec",
            "--namespace",
            self.environment.namespace,
            self.pod,
            "--",
            "holdfast-e2e",
            self.verb,
            "--secret",
            "/volume",
        ];
        Ok(command("kubectl", &[&exec[..], words].concat(), limit).await?.trim().to_owned())
    }

    /// The pod has to start, and Kubernetes needs a moment to route a new Service.
    pub async fn succeeds(&self, words: &[&str]) -> Result<String> {
        let attempt =
            async || Ok(self.run(words).await.map_or_else(|error| Seen::Not(format!("{error:#}")), Seen::Done));
        until(&format!("the client {} is answered", self.pod), STEP_TIMEOUT, attempt).await
    }

    /// Runs its workload during the faults, and prints the summary.
    pub async fn check_during(&self, faults: impl Future<Output = Result<()>>) -> Result<()> {
        let faults = async {
            faults.await?;
            kubectl(&["exec", "--namespace", self.environment.namespace, self.pod, "--", "touch", END_FILE]).await?;
            Ok(())
        };
        let workload = self.run_within(&["check", END_FILE], Duration::MAX);
        println!("{}", run_beside(workload, faults, ROLLOUT_TIMEOUT).await?);
        Ok(())
    }
}
