//! Walks through directory trees, and compares two of them independently of rsync.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use rustix::fs::{lgetxattr, llistxattr};
use rustix::io::Errno;

use super::blocks;
use super::progress::Reporter;

/// The limit of Linux, for the names of a file and for each value.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
/// The label belongs to the mount.
pub const SELINUX_LABEL: &str = "security.selinux";

pub struct Difference {
    /// Relative to the root.
    pub path: PathBuf,
    pub property: Property,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    Existence,
    HardLinks,
    Mode,
    Owner,
    Time,
    Attributes,
    Link,
    Size,
    Content,
}

impl Property {
    pub fn name(self) -> &'static str {
        match self {
            Property::Existence => "existence",
            Property::HardLinks => "hard links",
            Property::Mode => "type or mode",
            Property::Owner => "owner",
            Property::Time => "time of modification",
            Property::Attributes => "extended attributes or ACL",
            Property::Link => "link",
            Property::Size => "size",
            Property::Content => "content",
        }
    }
}

/// Calls `visit` with the path of each file and directory, relative to `root`. What is deleted meanwhile is left out.
pub fn walk(root: &Path, mut visit: impl FnMut(&Path, &Metadata) -> Result<()>) -> Result<()> {
    let mut waiting = vec![PathBuf::new()];
    while let Some(relative) = waiting.pop() {
        let path = root.join(&relative);
        let Some(metadata) = unless_missing(fs::symlink_metadata(&path), &path)? else { continue };
        visit(&relative, &metadata)?;
        if metadata.is_dir() {
            for entry in unless_missing(fs::read_dir(&path), &path)?.into_iter().flatten() {
                waiting.extend(unless_missing(entry, &path)?.map(|entry| relative.join(entry.file_name())));
            }
        }
    }
    Ok(())
}

pub fn differences(source: &Path, target: &Path, reporter: &mut Reporter<'_>) -> Result<Vec<Difference>> {
    let mut differences = Vec::new();
    // The inode of the target for each one of the source that has several names.
    let mut linked_inodes = HashMap::new();
    walk(source, |path, original| {
        reporter.advance(0);
        let copy_path = target.join(path);
        let property = match unless_missing(fs::symlink_metadata(&copy_path), &copy_path)? {
            None => Some(Property::Existence),
            Some(copy)
                if has_several_names(original)
                    && *linked_inodes.entry(original.ino()).or_insert(copy.ino()) != copy.ino() =>
            {
                Some(Property::HardLinks)
            }
            Some(copy) => differing_property(&source.join(path), original, &copy_path, &copy, reporter)
                .with_context(|| format!("compare {path:?}"))?,
        };
        differences.extend(property.map(|property| Difference { path: path.to_owned(), property }));
        Ok(())
    })?;
    walk(target, |path, _| {
        reporter.advance(0);
        if unless_missing(fs::symlink_metadata(source.join(path)), path)?.is_none() {
            differences.push(Difference { path: path.to_owned(), property: Property::Existence });
        }
        Ok(())
    })?;
    Ok(differences)
}

pub fn has_several_names(file: &Metadata) -> bool {
    !file.is_dir() && file.nlink() > 1
}

/// Times are compared in whole seconds, since some file systems store no more.
fn differing_property(
    original_path: &Path,
    original: &Metadata,
    copy_path: &Path,
    copy: &Metadata,
    reporter: &mut Reporter<'_>,
) -> Result<Option<Property>> {
    Ok(Some(if original.mode() != copy.mode() || original.rdev() != copy.rdev() {
        Property::Mode
    } else if original.uid() != copy.uid() || original.gid() != copy.gid() {
        Property::Owner
    } else if original.mtime() != copy.mtime() {
        Property::Time
    } else if attributes(original_path)? != attributes(copy_path)? {
        Property::Attributes
    } else if original.is_symlink() && fs::read_link(original_path)? != fs::read_link(copy_path)? {
        Property::Link
    } else if original.is_file() && original.len() != copy.len() {
        Property::Size
    } else if original.is_file()
        && !blocks::are_equal(&File::open(original_path)?, &File::open(copy_path)?, original.len(), reporter)?
    {
        Property::Content
    } else {
        return Ok(None);
    }))
}

/// Of the namespace `system`, only POSIX ACLs mean the same in another file system.
fn attributes(path: &Path) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut names = Vec::with_capacity(ATTRIBUTE_BYTES_MAX);
    match llistxattr(path, rustix::buffer::spare_capacity(&mut names)) {
        Ok(_) | Err(Errno::NOTSUP) => {}
        Err(error) => return Err(error.into()),
    }
    let is_copied = |name: &&[u8]| {
        let is_of_file_system = name.starts_with(b"system.") && !name.starts_with(b"system.posix_acl_");
        !name.is_empty() && !is_of_file_system && *name != SELINUX_LABEL.as_bytes()
    };
    let mut attributes = BTreeMap::new();
    for name in names.split(|byte| *byte == 0).filter(is_copied) {
        let mut value = Vec::with_capacity(ATTRIBUTE_BYTES_MAX);
        lgetxattr(path, name, rustix::buffer::spare_capacity(&mut value))?;
        attributes.insert(name.to_vec(), value);
    }
    Ok(attributes)
}

fn unless_missing<T>(result: std::io::Result<T>, path: &Path) -> Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some).with_context(|| format!("read {path:?}")),
    }
}
