//! The keys of encrypted volumes, with the wrapping keys that the command line names.

use anyhow::{Context, Result, ensure};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_encryption_keyring::{KeySources, Provider, WrappedKey};
use holdfast_wire_api::v1;

use crate::args::WrappingKeys;

const HOW: &str = "add --wrapping-key FILE or --kms-socket PATH";

/// Wraps with the KMS if there is one, and with the first file otherwise.
pub async fn wrap(options: &WrappingKeys, key: &VolumeKey) -> Result<WrappedKey> {
    ensure!(is_given(options), "an encrypted volume needs a wrapping key: {HOW}");
    let provider =
        if options.kms_socket.is_empty() || options.wrap_with_file { Provider::Secret } else { Provider::Kms };
    Ok(sources(options).keyring()?.wrap(provider, key).await?)
}

/// `None`: the volume is not encrypted.
pub async fn unwrap(options: &WrappingKeys, volume: &v1::Volume) -> Result<Option<VolumeKey>> {
    unwrap_text(options, &volume.name, &volume.wrapped_key).await
}

/// As [`unwrap`], for the volume with this name and this wrapped key.
pub async fn unwrap_text(options: &WrappingKeys, name: &str, wrapped_key: &str) -> Result<Option<VolumeKey>> {
    let context = || format!("cannot unwrap the key of volume {name}");
    let Some(wrapped) = WrappedKey::from_field(wrapped_key).with_context(context)? else { return Ok(None) };
    ensure!(is_given(options), "volume {name} is encrypted, with the wrapping key {}: {HOW}", wrapped.key_id);
    sources(options).keyring()?.unwrap(&wrapped).await.map(Some).with_context(context)
}

fn is_given(options: &WrappingKeys) -> bool {
    !options.kms_socket.is_empty() || !options.wrapping_key.is_empty()
}

pub fn sources(options: &WrappingKeys) -> KeySources {
    KeySources { paths: options.wrapping_key.clone(), kms_sockets: options.kms_socket.clone() }
}
