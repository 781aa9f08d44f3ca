//! Checks what a `VolumeCapability` requests: use on one node or on several, as a file system or as a raw device.

use holdfast_host::file_system::{FileSystem, FileSystemError};
use holdfast_wire_api::v1;

use crate::csi::VolumeCapability;
use crate::csi::volume_capability::AccessType;
use crate::csi::volume_capability::access_mode::Mode;

/// How a volume will be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    pub kind: Kind,
    /// The volume itself is only read.
    pub read_only: bool,
    /// The volume may be published at one target path at a time.
    pub single_writer: bool,
    /// Several nodes may use the volume at the same time.
    pub is_shared: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Block,
    Mount {
        /// `None`: the file system on the volume, or the default for a new one.
        file_system: Option<FileSystem>,
        options: Vec<String>,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum CapabilityError {
    #[error("a volume capability is missing")]
    Missing,
    #[error("the volume capability is neither block nor mount")]
    NoKind,
    #[error("the volume capability has no access mode")]
    NoMode,
    #[error("access mode MULTI_NODE_SINGLE_WRITER is not supported: use MULTI_NODE_MULTI_WRITER")]
    SingleWriterOfSeveral,
    #[error(
        "a file system for several nodes is ext4, not xfs: use a StorageClass without that fstype, or the access mode \
         ReadWriteOnce"
    )]
    SharedXfs,
    #[error("Kubernetes cannot attach a volume that is both ReadWriteOnce and ReadOnlyMany: use ReadWriteMany")]
    OneWriterAndReaders,
    #[error(transparent)]
    FileSystem(#[from] FileSystemError),
    #[error("volume_mount_group is not supported: kubelet sets the group (fsGroupPolicy File)")]
    MountGroup,
}

impl Access {
    pub fn of(capability: Option<&VolumeCapability>) -> Result<Access, CapabilityError> {
        let capability = capability.ok_or(CapabilityError::Missing)?;
        let kind = match capability.access_type.as_ref().ok_or(CapabilityError::NoKind)? {
            AccessType::Block(_) => Kind::Block,
            AccessType::Mount(mount) => {
                if !mount.volume_mount_group.is_empty() {
                    return Err(CapabilityError::MountGroup);
                }
                let file_system = match mount.fs_type.as_str() {
                    "" => None,
                    name => Some(name.parse()?),
                };
                Kind::Mount { file_system, options: mount.mount_flags.clone() }
            }
        };
        let mode = capability.access_mode.as_ref().ok_or(CapabilityError::NoMode)?.mode();
        let (read_only, single_writer) = match mode {
            Mode::SingleNodeWriter | Mode::SingleNodeMultiWriter | Mode::MultiNodeMultiWriter => (false, false),
            Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly => (true, false),
            Mode::SingleNodeSingleWriter => (false, true),
            Mode::Unknown => return Err(CapabilityError::NoMode),
            Mode::MultiNodeSingleWriter => return Err(CapabilityError::SingleWriterOfSeveral),
        };
        let is_shared = matches!(mode, Mode::MultiNodeMultiWriter | Mode::MultiNodeReaderOnly);
        if is_shared && matches!(kind, Kind::Mount { file_system: Some(FileSystem::Xfs), .. }) {
            return Err(CapabilityError::SharedXfs);
        }
        Ok(Access { kind, read_only, single_writer, is_shared })
    }

    /// Checks every capability of a list, which must not be empty.
    pub fn of_all(capabilities: &[VolumeCapability]) -> Result<Vec<Access>, CapabilityError> {
        if capabilities.is_empty() {
            return Err(CapabilityError::Missing);
        }
        let all = capabilities.iter().map(|capability| Access::of(Some(capability))).collect::<Result<Vec<_>, _>>()?;
        let has = |access| all.iter().any(|it| it.of_attachment() == access);
        if has(v1::Access::Exclusive) && has(v1::Access::Reader) && !has(v1::Access::Writer) {
            return Err(CapabilityError::OneWriterAndReaders);
        }
        Ok(all)
    }

    pub fn is_block(&self) -> bool {
        self.kind == Kind::Block
    }

    /// Whether only a share can be used in this way.
    pub fn needs_share(&self) -> bool {
        self.is_shared && !self.is_block()
    }

    /// How the volume has to be attached.
    pub fn of_attachment(&self) -> v1::Access {
        match (self.is_shared, self.read_only) {
            (false, _) => v1::Access::Exclusive,
            (true, false) => v1::Access::Writer,
            (true, true) => v1::Access::Reader,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::csi::volume_capability::{AccessMode, BlockVolume, MountVolume};

    fn capability(mode: Mode, access_type: AccessType) -> VolumeCapability {
        VolumeCapability { access_mode: Some(AccessMode { mode: mode.into() }), access_type: Some(access_type) }
    }

    #[test]
    fn a_raw_device_has_every_mode_of_kubernetes() {
        for (mode, expected) in [
            (Mode::SingleNodeWriter, Some((false, false))),
            (Mode::SingleNodeMultiWriter, Some((false, false))),
            (Mode::SingleNodeSingleWriter, Some((false, true))),
            (Mode::SingleNodeReaderOnly, Some((true, false))),
            (Mode::Unknown, None),
            (Mode::MultiNodeReaderOnly, Some((true, false))),
            (Mode::MultiNodeSingleWriter, None),
            (Mode::MultiNodeMultiWriter, Some((false, false))),
        ] {
            let access = Access::of(Some(&capability(mode, AccessType::Block(BlockVolume {}))));
            assert_eq!(access.ok().map(|access| (access.read_only, access.single_writer)), expected, "{mode:?}");
        }
    }

    #[test]
    fn unsupported_file_systems_are_refused() {
        let of = |fs_type: &str| {
            let mount = MountVolume { fs_type: fs_type.into(), ..MountVolume::default() };
            Access::of(Some(&capability(Mode::SingleNodeWriter, AccessType::Mount(mount)))).map(|access| access.kind)
        };
        assert_eq!(of("").unwrap(), Kind::Mount { file_system: None, options: vec![] });
        assert_eq!(of("xfs").unwrap(), Kind::Mount { file_system: Some(FileSystem::Xfs), options: vec![] });
        assert_matches!(of("btrfs"), Err(CapabilityError::FileSystem(_)));
        let xfs = MountVolume { fs_type: "xfs".into(), ..MountVolume::default() };
        let shared = capability(Mode::MultiNodeMultiWriter, AccessType::Mount(xfs));
        assert_matches!(Access::of(Some(&shared)), Err(CapabilityError::SharedXfs));
        let [one, readers, writers] = [Mode::SingleNodeWriter, Mode::MultiNodeReaderOnly, Mode::MultiNodeMultiWriter]
            .map(|mode| capability(mode, AccessType::Mount(MountVolume::default())));
        assert_matches!(Access::of_all(&[one.clone(), readers.clone()]), Err(CapabilityError::OneWriterAndReaders));
        assert!(Access::of_all(&[one, readers, writers]).is_ok());
        assert_matches!(Access::of_all(&[]), Err(CapabilityError::Missing));
    }
}
