//! The files in an agent's directory that say where `attach --mount` has mounted its volumes.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use holdfast_host::trim::{Mounted, Trims};

const SUFFIX: &str = ".mount";

pub fn path(agent_dir: &Path, volume: &str) -> PathBuf {
    agent_dir.join(format!("{volume}{SUFFIX}"))
}

/// Trims these volumes for as long as the process runs.
pub fn start_trims(agent_dir: PathBuf) -> io::Result<()> {
    let mounted = |file: fs::DirEntry| {
        let volume = file.file_name().to_str()?.strip_suffix(SUFFIX)?.parse().ok()?;
        Some(Mounted { volume, target: OsString::from_vec(fs::read(file.path()).ok()?).into() })
    };
    let trims = Trims::new(agent_dir.clone());
    trims.start(move || fs::read_dir(&agent_dir).into_iter().flatten().flatten().filter_map(mounted).collect())
}
