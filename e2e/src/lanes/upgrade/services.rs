//! The keyspace, the bucket and the mirror that are in use during the upgrade. The mirror has the keyspace and a claim, as in
//! the lane `mirrors`. Its standby has the new version from the start, because a standby is upgraded first.

use anyhow::{Result, ensure};
use holdfast_e2e::command::{kubectl, run as command};
use serde_json::json;

use crate::environment::{Environment, ROLLOUT_TIMEOUT};
use crate::lanes::backup::{World, mirrors};
use crate::lanes::buckets::{self, CLAIM, STORE};
use crate::lanes::secret_client::SecretClient;

/// A namespace of its own, because a mirror has all claims of its namespace.
const NAMESPACE: &str = "holdfast-e2e-upgrade";

pub struct Services<'a> {
    world: World<'a>,
}

impl<'a> Services<'a> {
    pub fn new(environment: &Environment<'a>) -> Services<'a> {
        Services { world: mirrors::world(environment.beside_others(NAMESPACE)) }
    }

    pub async fn begin(&self) -> Result<()> {
        kubectl(&["create", "namespace", NAMESPACE]).await?;
        let claim_spec = json!({ "deletionPolicy": "Delete" });
        let bucket = buckets::create_with_object(&self.world.environment, &claim_spec);
        tokio::try_join!(mirrors::begin(&self.world), bucket).map(drop)
    }

    /// Runs the clients of the keyspace and of the bucket, which check their answers.
    pub async fn check_during(&self, upgrade: impl Future<Output = Result<()>>) -> Result<()> {
        self.keyspace_client().check_during(self.bucket_client().check_during(upgrade)).await
    }

    pub async fn check_bucket(&self) -> Result<()> {
        let colour = self.bucket_client().succeeds(&["get", "colour"]).await?;
        ensure!(colour == "blue", "the object of the former version has the content {colour:?}");
        self.world.environment.holdfast(&["s3", "check", STORE, "--data"]).await.map(drop)
    }

    /// The standby takes over and hands back. It must have what was written before the upgrade, and after it.
    pub async fn check_mirror(&self) -> Result<()> {
        self.keyspace_client().succeeds(&["put", "version", "new"]).await?;
        mirrors::wait_for_standby(&self.world).await?;
        mirrors::lose(&self.world).await?;
        mirrors::hand_back(&self.world).await?;
        let version = self.keyspace_client().succeeds(&["get", "version"]).await?;
        ensure!(version == "new", "the key from after the upgrade has the value {version:?}");
        Ok(())
    }

    /// The other volumes must have been deleted.
    pub async fn end(&self) -> Result<()> {
        self.world.delete(&["pod,bucketclaim", CLAIM]).await?;
        command("kubectl", &["delete", "s3store", STORE], ROLLOUT_TIMEOUT).await?;
        mirrors::end(&self.world).await?;
        command("kubectl", &["delete", "namespace", NAMESPACE], ROLLOUT_TIMEOUT).await.map(drop)
    }

    fn keyspace_client(&self) -> SecretClient<'_> {
        mirrors::client(&self.world.environment)
    }

    fn bucket_client(&self) -> SecretClient<'_> {
        buckets::client(&self.world.environment, CLAIM)
    }
}
