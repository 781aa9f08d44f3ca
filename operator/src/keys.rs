//! Wraps and unwraps the keys of encrypted volumes: with the Secret, or through a CSI plugin, which has the KMS plugin
//! beside it. No key is kept.

use std::time::Duration;

use futures::future::select_ok;
use holdfast_crds::{ClusterRef, KeyProvider};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_encryption_keyring::{Keys, Provider, WrappedKey};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::host_client::HostClient;
use holdfast_wire_transport::PeerRole;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::context::Context;
use crate::hosts;

/// Wrapping takes two calls of the KMS plugin.
const ANSWER_WITHIN: Duration = Duration::from_secs(25);
/// How long the answer about the current key is used for all volumes.
const CURRENT_FOR: Duration = Duration::from_secs(15);
const ASKED_AT_ONCE: usize = 16;

/// The wrapping keys of one StorageCluster.
#[derive(Clone, Copy)]
pub struct Wrapping<'a> {
    pub context: &'a Context,
    pub cluster: &'a ClusterRef,
}

pub fn provider_of(key: &WrappedKey) -> KeyProvider {
    match key.provider {
        Provider::Secret => KeyProvider::Secret,
        Provider::Kms => KeyProvider::Kms,
    }
}

impl Wrapping<'_> {
    /// The name of the key that wraps now.
    pub async fn current(self, provider: KeyProvider) -> Result<String, Obstacle> {
        let entry = (self.cluster.clone(), provider);
        let known = self.context.shared().wrapping_keys.get(&entry).cloned();
        if let Some((_, answer)) = known.filter(|(at, _)| at.elapsed() < CURRENT_FOR) {
            return answer.map_err(unavailable);
        }
        let answer = match provider {
            KeyProvider::Secret => self.secret().await.and_then(|keys| keys.current().map_err(unavailable)),
            KeyProvider::Kms => {
                let call = |mut host: HostClient<Channel>| async move {
                    host.get_wrapping_key(v1::GetWrappingKeyRequest {}).await
                };
                self.kms(call).await.map(|answer| answer.key_id)
            }
        };
        let kept = answer.clone().map_err(|obstacle| obstacle.message);
        self.context.shared().wrapping_keys.insert(entry, (Instant::now(), kept));
        answer
    }

    pub async fn wrap(self, provider: KeyProvider, key: &VolumeKey) -> Result<WrappedKey, Obstacle> {
        if provider == KeyProvider::Secret {
            return self.secret().await?.wrap(key).map_err(unavailable);
        }
        let call = |mut host: HostClient<Channel>| async move {
            host.wrap_key(v1::WrapKeyRequest { volume_key: key.reveal().to_vec() }).await
        };
        self.kms(call).await?.wrapped_key.parse().map_err(unavailable)
    }

    /// `None`: the volume is not encrypted.
    pub async fn key_of(self, volume: &v1::Volume) -> Result<Option<VolumeKey>, Obstacle> {
        let Some(wrapped) = WrappedKey::from_field(&volume.wrapped_key).map_err(unavailable)? else { return Ok(None) };
        if wrapped.provider == Provider::Secret {
            return self.secret().await?.unwrap(&wrapped).map(Some).map_err(unavailable);
        }
        let call = |mut host: HostClient<Channel>| async move {
            host.unwrap_key(v1::UnwrapKeyRequest { wrapped_key: volume.wrapped_key.clone() }).await
        };
        let key = VolumeKey::from_bytes(&self.kms(call).await?.volume_key);
        key.map(Some).ok_or_else(|| unavailable("the CSI plugin has returned no key"))
    }

    /// The key as a field of a message.
    pub async fn field_of(self, volume: &v1::Volume) -> Result<Vec<u8>, Obstacle> {
        Ok(self.key_of(volume).await?.map(|key| key.reveal().to_vec()).unwrap_or_default())
    }

    async fn secret(self) -> Result<Keys, Obstacle> {
        let name = self.settings().secret_name.ok_or_else(|| self.unset("secretName"))?;
        let secrets: Api<Secret> = Api::namespaced(self.context.client.clone(), &self.cluster.namespace);
        let secret = secrets.get_opt(&name).await.map_err(unavailable)?;
        let missing = || {
            unavailable(format!("the Secret {}/{name} with the wrapping key does not exist", self.cluster.namespace))
        };
        let entries = secret.ok_or_else(missing)?.data.unwrap_or_default().into_iter();
        Keys::from_entries(entries.map(|(entry, content)| (entry, content.0))).map_err(unavailable)
    }

    async fn kms<T, R>(self, call: impl Fn(HostClient<Channel>) -> R) -> Result<T, Obstacle>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        self.settings().kms_socket.ok_or_else(|| self.unset("kmsSocket"))?;
        let running =
            self.context.running(self.cluster).ok_or_else(|| unavailable("the StorageCluster is not ready"))?;
        let ask = |(node, address): (String, String)| {
            let (client, call) = (&running.client, &call);
            async move {
                let channel = client.process(&address, PeerRole::NodeAgent, ANSWER_WITHIN).await;
                let channel = channel.map_err(|error| format!("the CSI plugin on {node}: {error}"))?;
                let answer = call(HostClient::new(channel)).await;
                let answer = answer.map_err(|status| format!("on {node}, {}", status.message()))?;
                Ok::<_, String>((answer.into_inner(), (node, address)))
            }
        };
        let known = self.context.shared().kms_hosts.get(self.cluster).cloned();
        let mut failure = "no CSI plugin runs on any node".to_owned();
        if let Some(host) = known.clone() {
            match ask(host).await {
                Ok((answer, _)) => return Ok(answer),
                Err(cause) => failure = cause,
            }
        }
        // The plugin of the KMS may run on a few nodes only.
        let mut hosts = hosts::all(self.context, self.cluster).await.map_err(unavailable)?;
        hosts.retain(|host| Some(host) != known.as_ref());
        let until = Instant::now() + 2 * ANSWER_WITHIN;
        for hosts in hosts.chunks(ASKED_AT_ONCE).take_while(|_| Instant::now() < until) {
            match select_ok(hosts.iter().cloned().map(|host| Box::pin(ask(host)))).await {
                Ok(((answer, host), _)) => {
                    self.context.shared().kms_hosts.insert(self.cluster.clone(), host);
                    return Ok(answer);
                }
                Err(cause) if known.is_none() => failure = cause,
                Err(_) => {}
            }
        }
        Err(unavailable(failure))
    }

    fn settings(self) -> holdfast_crds::Encryption {
        self.context.cluster(self.cluster).and_then(|cluster| cluster.spec.encryption.clone()).unwrap_or_default()
    }

    fn unset(self, field: &str) -> Obstacle {
        let ClusterRef { namespace, name } = self.cluster;
        unavailable(format!(
            "the volume is encrypted, so the StorageCluster {namespace}/{name} needs spec.encryption.{field}"
        ))
    }
}

fn unavailable(error: impl ToString) -> Obstacle {
    Obstacle::new(Reason::KeyUnavailable, error)
}
