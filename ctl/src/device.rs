//! Volumes as devices and mounted file systems of this host, for `attach --device` and `attach --mount`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use holdfast_host::content::Note;
use holdfast_host::file_system::{FileSystem, FileSystemError};
use holdfast_host::mounting::{Mounting, forget_share};
use holdfast_host::mounts;
use serde_json::{Value, json};

/// How a volume is to be mounted.
pub struct MountOptions<'a> {
    pub volume: &'a str,
    pub directory: &'a Path,
    /// The file system to create, and to expect; `None` accepts any.
    pub kind: Option<FileSystem>,
    /// Create a new file system even if the volume contains data, which is lost.
    pub overwrite: bool,
}

pub fn mount_directory(directory: &Path) -> Result<PathBuf> {
    let created = std::fs::create_dir_all(directory).and_then(|()| directory.canonicalize());
    created.with_context(|| format!("cannot use {} as the directory of the mount", directory.display()))
}

/// Returns whether the device is already mounted at `directory`.
///
/// # Errors
/// The device is mounted at another directory.
pub fn is_mounted_at(device: &Path, directory: &Path) -> Result<bool> {
    let present = mounts::of_device(device)?;
    if present.iter().any(|target| target == directory) {
        return Ok(true);
    }
    ensure!(
        present.is_empty(),
        "{} is already mounted at {}: use it there, or detach it first",
        device.display(),
        present[0].display()
    );
    Ok(false)
}

/// Mounts a device that is not mounted yet, and creates a file system if it is empty. `status` is the agent's status of
/// the volume; `agent` sends one command to the agent.
pub fn mount(status: &Value, desired: &MountOptions<'_>, agent: impl Fn(Value) -> Result<Value>) -> Result<()> {
    let device = device_of(status)?;
    let mounting = Mounting {
        device: &device,
        target: desired.directory,
        desired: desired.kind,
        overwrite: desired.overwrite,
        mkfs_options: &[],
        mount_options: &[],
        read_only: false,
    };
    run_mounting(&mounting, status, agent).map_err(|error| match error.downcast_ref::<FileSystemError>() {
        Some(refusal) if refusal.is_about_content() => with_next_steps(refusal, desired, &device),
        Some(damage @ FileSystemError::Damaged { .. }) => anyhow!(
            "volume {0}: {damage}; to repair it, run `holdfast snapshot create {0} before-repair` and `e2fsck -fy {1}`",
            desired.volume,
            device.display()
        ),
        _ => error,
    })?;
    Ok(forget_share(desired.directory)?)
}

/// Mounts, and has the agent record each step of a new file system in the volume.
fn run_mounting(mounting: &Mounting<'_>, status: &Value, agent: impl Fn(Value) -> Result<Value>) -> Result<()> {
    let noted = match status["formatted"].as_str() {
        Some("none") => Note::Nothing,
        Some("formatting") => Note::Begun,
        Some("formatted") => Note::Carries,
        _ => bail!("the agent does not report yet whether the volume was formatted: try again"),
    };
    let note = |note| {
        let formatted = match note {
            Note::Nothing => "none",
            Note::Begun => "formatting",
            Note::Carries => "formatted",
        };
        agent(json!({ "command": "set-formatted", "volume": status["volume"], "formatted": formatted })).map(drop)
    };
    mounting.run(noted, note)
}

/// Adds the commands that resolve the refusal.
fn with_next_steps(refusal: &FileSystemError, desired: &MountOptions<'_>, device: &Path) -> anyhow::Error {
    let MountOptions { volume, directory, kind, .. } = desired;
    let (directory, device) = (directory.display(), device.display());
    let fs = kind.map_or(String::new(), |kind| format!(" --fs {}", kind.name()));
    let as_it_is = match refusal {
        FileSystemError::Other { .. } => format!("to keep the data: holdfast attach {volume} --mount {directory}"),
        _ => format!("to inspect the existing data: the volume is attached as {device}"),
    };
    let anew = format!(
        "to discard all data and create a new file system: holdfast attach {volume} --mount {directory}{fs} --overwrite"
    );
    anyhow!("volume {volume}: {refusal}; {as_it_is}; {anew}")
}

/// Refuses a directory at which anything but `device` is mounted: the volume would hide it.
pub fn check_unused(directory: &Path, device: Option<&Path>) -> Result<()> {
    match mounts::at(directory)?.filter(|mount| Some(mount.source.as_path()) != device) {
        Some(other) => bail!(
            "{} is mounted at {} already: unmount or detach it first, or choose another directory",
            other.source.display(),
            directory.display()
        ),
        None => Ok(()),
    }
}

/// Unmounts the device from `directory` if it is mounted there, and nothing else. `force` does so even while the file
/// system is in use.
pub fn unmount(device: &Path, directory: &Path, force: bool) -> Result<()> {
    // A mount moves with its directory when a parent of that is renamed.
    let is_moved = |target: &Path| target.file_name() == directory.file_name() && !directory.exists();
    let targets = mounts::of_device(device)?;
    let Some(target) = targets.iter().find(|target| *target == directory || is_moved(target)) else { return Ok(()) };
    match check_unused(target, Some(device)) {
        Ok(()) => Ok(mounts::unmount_topmost(target, force)?),
        Err(error) if force => {
            eprintln!("holdfast: warning: the volume's file system stays mounted: {error:#}");
            Ok(())
        }
        Err(error) => Err(error.context("another file system hides that of the volume")),
    }
}

pub fn device_of(status: &Value) -> Result<PathBuf> {
    status["device"].as_str().map(PathBuf::from).context("the volume is not attached as a device")
}
