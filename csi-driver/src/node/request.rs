//! Checks kubelet's requests and converts them to the driver's types. Pure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use holdfast_attach_control::WhenFull;
use holdfast_attach_peers::NodeAddress;
use holdfast_encryption_keyring::WrappedKey;
use holdfast_host::file_system::FileSystem;
use holdfast_host::trim::TrimEvery;
use holdfast_types::id::VolumeId;

use super::error::NodeError;
use crate::capability::{Access, Kind};
use crate::context;
use crate::csi;
use crate::names;

/// The attachment that `ControllerPublishVolume` granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub volume: VolumeId,
    pub epoch: u64,
    pub is_read_only: bool,
    pub nodes: Vec<NodeAddress>,
    pub key: Option<WrappedKey>,
    /// Set for a share, which has no `nodes`: where to ask for it.
    pub servers: Option<Vec<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stage {
    pub name: String,
    pub grant: Grant,
    pub staging: PathBuf,
    pub access: Access,
    /// The volume was created from another one, and has the file system of that one, whatever the class says.
    pub has_source: bool,
    pub mkfs_options: Vec<String>,
    pub share_cache_ms: u32,
    pub when_full: WhenFull,
    pub trim_every: TrimEvery,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    pub stage: Stage,
    pub target: PathBuf,
    pub read_only: bool,
}

impl Stage {
    pub fn of(request: &csi::NodeStageVolumeRequest) -> Result<Stage, NodeError> {
        let name = name(&request.volume_id)?;
        if !names::is_label(&name) {
            return Err(NodeError::InvalidName(name));
        }
        let staging = path("staging_target_path", &request.staging_target_path)?;
        let mut access = Access::of(request.volume_capability.as_ref())?;
        default_file_system(&mut access, &request.volume_context)?;
        let grant = Grant::of(&request.publish_context)?;
        // Two nodes must never mount one device.
        if access.needs_share() && grant.servers.is_none() || access.is_block() && grant.servers.is_some() {
            let detail = "it does not match the volume capability".into();
            return Err(NodeError::Malformed { what: "publish_context", detail });
        }
        if grant.servers.is_some() {
            // Kubelet passes only the first access mode of the claim, and the controller gets the widest.
            access.read_only = grant.is_read_only;
        }
        let mkfs_options = split_arguments(request.volume_context.get(context::MKFS_OPTIONS));
        let has_source = request.volume_context.contains_key(context::HAS_SOURCE);
        let is_cached = !request.volume_context.contains_key(context::NO_SHARE_CACHE);
        let share_cache_ms = if is_cached { holdfast_attach_control::SHARE_CACHE_MS } else { 0 };
        let when_full = match request.volume_context.get(context::WHEN_FULL) {
            Some(text) => parse("volume_context.whenFull", text)?,
            None if access.is_block() => WhenFull::Fail,
            None => WhenFull::Wait,
        };
        let trim_every = match request.volume_context.get(context::TRIM_EVERY) {
            Some(text) => parse("volume_context.trimEvery", text)?,
            None => TrimEvery::default(),
        };
        Ok(Stage { name, grant, staging, access, has_source, mkfs_options, share_cache_ms, when_full, trim_every })
    }
}

impl Publish {
    pub fn of(request: csi::NodePublishVolumeRequest) -> Result<Publish, NodeError> {
        let target = path("target_path", &request.target_path)?;
        let stage = Stage::of(&csi::NodeStageVolumeRequest {
            volume_id: request.volume_id,
            publish_context: request.publish_context,
            staging_target_path: request.staging_target_path,
            volume_capability: request.volume_capability,
            secrets: BTreeMap::new(),
            volume_context: request.volume_context,
        })?;
        Ok(Publish { read_only: request.readonly || stage.access.read_only, stage, target })
    }
}

impl Grant {
    fn of(publish_context: &BTreeMap<String, String>) -> Result<Grant, NodeError> {
        let get = |key| publish_context.get(key).ok_or(NodeError::Missing("publish_context"));
        let epoch = parse("publish_context.epoch", get(context::EPOCH)?)?;
        let is_read_only = publish_context.contains_key(context::READ_ONLY);
        if let Some(share) = publish_context.get(context::SHARE_ID) {
            let servers = Some(get(context::SERVERS)?.split(',').map(str::to_owned).collect());
            let volume = parse("publish_context.shareId", share)?;
            return Ok(Grant { volume, epoch, is_read_only, nodes: Vec::new(), key: None, servers });
        }
        let encrypted = publish_context.get(context::ENCRYPTED_VOLUME_ID);
        let volume = parse("publish_context.volumeId", encrypted.map_or_else(|| get(context::VOLUME_ID), Ok)?)?;
        let key = encrypted.map(|_| parse("publish_context.wrappedKey", get(context::WRAPPED_KEY)?)).transpose()?;
        let nodes = serde_json::from_str(get(context::NODES)?)
            .map_err(|error| NodeError::Malformed { what: "publish_context.nodes", detail: error.to_string() })?;
        Ok(Grant { volume, epoch, is_read_only, nodes, key, servers: None })
    }
}

/// A volume's handle, which is the name of its object.
pub fn name(volume_id: &str) -> Result<String, NodeError> {
    if volume_id.is_empty() {
        return Err(NodeError::Missing("volume_id"));
    }
    Ok(volume_id.to_owned())
}

/// A path that a request for information gives. One that is not absolute is accepted, since the answer then reports
/// that the volume is not there.
pub fn place(what: &'static str, text: &str) -> Result<PathBuf, NodeError> {
    if text.is_empty() { Err(NodeError::Missing(what)) } else { Ok(PathBuf::from(text)) }
}

/// A path at which a mount is created or removed.
pub fn path(what: &'static str, text: &str) -> Result<PathBuf, NodeError> {
    if text.is_empty() {
        return Err(NodeError::Missing(what));
    }
    let path = Path::new(text);
    if !path.is_absolute() {
        return Err(NodeError::NotAbsolute { what, path: path.to_owned() });
    }
    Ok(path.to_owned())
}

fn parse<T: FromStr>(what: &'static str, text: &str) -> Result<T, NodeError>
where
    T::Err: std::fmt::Display,
{
    text.parse().map_err(|error: T::Err| NodeError::Malformed { what, detail: error.to_string() })
}

fn default_file_system(access: &mut Access, volume_context: &BTreeMap<String, String>) -> Result<(), NodeError> {
    if let Kind::Mount { file_system: file_system @ None, .. } = &mut access.kind
        && let Some(name) = volume_context.get(context::FILE_SYSTEM)
    {
        *file_system = Some(name.parse::<FileSystem>()?);
    }
    Ok(())
}

fn split_arguments(text: Option<&String>) -> Vec<String> {
    text.map(|text| text.split_whitespace().map(str::to_owned).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::csi::VolumeCapability;
    use crate::csi::volume_capability::access_mode::Mode;
    use crate::csi::volume_capability::{AccessMode, AccessType, MountVolume};

    fn request() -> csi::NodeStageVolumeRequest {
        let id = "00000000-0000-0000-0000-000000000001";
        let pairs = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        csi::NodeStageVolumeRequest {
            volume_id: "pvc-1".into(),
            publish_context: pairs(&[
                ("volumeId", id),
                ("epoch", "3"),
                ("nodes", &format!(r#"[{{"node":"{id}","address":"127.0.0.1:7700"}}]"#)),
            ]),
            staging_target_path: "/staging".into(),
            volume_capability: Some(VolumeCapability {
                access_mode: Some(AccessMode { mode: Mode::SingleNodeWriter.into() }),
                access_type: Some(AccessType::Mount(MountVolume::default())),
            }),
            secrets: BTreeMap::new(),
            volume_context: pairs(&[("fsType", "xfs"), ("mkfsOptions", " -m  reflink=0 ")]),
        }
    }

    #[test]
    fn a_request_is_converted() {
        let stage = Stage::of(&request()).unwrap();
        assert_eq!((stage.grant.epoch, stage.grant.nodes.len()), (3, 1));
        assert_eq!(stage.access.kind, Kind::Mount { file_system: Some(FileSystem::Xfs), options: vec![] });
        assert_eq!(stage.mkfs_options, ["-m", "reflink=0"]);
    }

    #[test]
    fn errors_name_the_missing_or_malformed_field() {
        let refused = |change: &dyn Fn(&mut csi::NodeStageVolumeRequest)| {
            let mut request = request();
            change(&mut request);
            let status = tonic::Status::from(Stage::of(&request).expect_err("refused"));
            assert_eq!(status.code(), tonic::Code::InvalidArgument, "{status}");
            status.message().to_owned()
        };
        assert!(refused(&|r| r.volume_id.clear()).contains("volume_id"));
        assert!(refused(&|r| r.staging_target_path.clear()).contains("staging_target_path"));
        assert!(refused(&|r| r.staging_target_path = "staging".into()).contains("absolute"));
        assert!(refused(&|r| r.volume_capability = None).contains("capability"));
        assert!(refused(&|r| r.publish_context.clear()).contains("publish_context"));
        assert!(refused(&|r| drop(r.publish_context.insert("epoch".into(), "-1".into()))).contains("epoch"));
        assert!(refused(&|r| drop(r.publish_context.insert("nodes".into(), "[".into()))).contains("nodes"));
        assert!(refused(&|r| drop(r.volume_context.insert("fsType".into(), "ntfs".into()))).contains("ntfs"));
    }

    #[test]
    fn a_file_system_for_several_nodes_needs_a_share_whose_admission_says_who_may_write() {
        let mut request = csi::NodeStageVolumeRequest { volume_context: BTreeMap::new(), ..request() };
        request.volume_capability.as_mut().unwrap().access_mode =
            Some(AccessMode { mode: Mode::MultiNodeReaderOnly.into() });
        assert!(Stage::of(&request).is_err());
        let id = request.publish_context[context::VOLUME_ID].clone();
        request.publish_context.extend([(context::SHARE_ID.into(), id), (context::SERVERS.into(), "a:1".into())]);
        assert!(!Stage::of(&request).unwrap().access.read_only);
        request.publish_context.insert(context::READ_ONLY.into(), "true".into());
        assert!(Stage::of(&request).unwrap().access.read_only);
    }
}
