//! [`Kms`]: a plugin with the KMS v2 API of Kubernetes.

use std::path::PathBuf;
use std::time::Duration;

use holdfast_encryption_cipher::VolumeKey;
use holdfast_wire_api::kms::key_management_service_client::KeyManagementServiceClient;
use holdfast_wire_api::kms::{DecryptRequest, EncryptRequest, EncryptResponse, StatusRequest};
use prost::Message as _;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use crate::{KeyError, Provider, WrappedKey};

/// Kubernetes gives a plugin three seconds by default. No request of a volume waits for this one.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

pub struct Kms {
    socket: PathBuf,
}

impl Kms {
    pub fn new(socket: PathBuf) -> Kms {
        Kms { socket }
    }

    /// The identifier of the key that wraps.
    pub async fn current(&self) -> Result<String, KeyError> {
        let action = "report its key";
        let status = self.call(action, |mut plugin| async move { plugin.status(StatusRequest {}).await }).await?;
        if status.healthz == "ok" { Ok(status.key_id) } else { Err(self.failed(action, status.healthz)) }
    }

    pub async fn wrap(&self, key: &VolumeKey) -> Result<WrappedKey, KeyError> {
        let request = EncryptRequest { plaintext: key.reveal().to_vec(), uid: uid() };
        let mut answer = self.call("wrap a key", |mut plugin| async move { plugin.encrypt(request).await }).await?;
        let key_id = std::mem::take(&mut answer.key_id);
        let wrapped = WrappedKey { provider: Provider::Kms, key_id, data: answer.encode_to_vec() };
        if self.unwrap(&wrapped).await? != *key {
            return Err(self.failed("wrap a key", "it unwraps the result to another key".into()));
        }
        Ok(wrapped)
    }

    pub async fn unwrap(&self, wrapped: &WrappedKey) -> Result<VolumeKey, KeyError> {
        let EncryptResponse { ciphertext, annotations, .. } =
            EncryptResponse::decode(&wrapped.data[..]).map_err(|_| KeyError::Malformed)?;
        let request = DecryptRequest { ciphertext, uid: uid(), key_id: wrapped.key_id.clone(), annotations };
        let answer = self.call("unwrap a key", |mut plugin| async move { plugin.decrypt(request).await }).await?;
        VolumeKey::from_bytes(&answer.plaintext).ok_or(KeyError::Malformed)
    }

    /// Connects for each call, because calls are rare and the plugin may be restarted.
    async fn call<T, R>(
        &self,
        action: &'static str,
        call: impl FnOnce(KeyManagementServiceClient<Channel>) -> R,
    ) -> Result<T, KeyError>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let attempt = async {
            let endpoint = Endpoint::try_from(format!("unix://{}", self.socket.display())).map_err(innermost)?;
            let plugin = KeyManagementServiceClient::new(endpoint.connect().await.map_err(innermost)?);
            call(plugin).await.map(Response::into_inner).map_err(|status| status.message().to_owned())
        };
        let answer = tokio::time::timeout(ANSWER_WITHIN, attempt).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("no answer within {ANSWER_WITHIN:?}")));
        answer.map_err(|cause| self.failed(action, cause))
    }

    fn failed(&self, action: &'static str, cause: String) -> KeyError {
        KeyError::Kms { socket: self.socket.clone(), action, cause }
    }
}

fn innermost(error: tonic::transport::Error) -> String {
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

fn uid() -> String {
    format!("holdfast-{:032x}", u128::from_le_bytes(holdfast_encryption_cipher::seal::random()))
}
