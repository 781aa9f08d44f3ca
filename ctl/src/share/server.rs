//! The process of one share: it mounts the device where nobody else sees it, and serves its files.

use std::convert::Infallible;
use std::net::TcpListener;
use std::os::fd::AsFd as _;
use std::path::Path;

use anyhow::{Context, Result};
use holdfast_host::file_system::{self, FileSystem};
use holdfast_host::mounting::Mounting;
use holdfast_host::mounts;
use holdfast_share_server::{Ext4, check_features, serve};

use super::pool::AGENT;
use crate::args::ShareFiles;
use crate::dev::bootstrap;
use crate::device;
use crate::output::print_line;
use crate::volume::local_agent::{agent_dir, call_agent, status_of};

/// From this size on, the journal would be larger than 64 MiB by default, and its replay is part of every pause.
const LARGE_FROM_BYTES: u64 = 8 << 30;

/// Prints why it has ended, for the process that started it.
pub fn run(options: &ShareFiles) -> Result<()> {
    std::thread::spawn(end_with_parent);
    let Err(error) = serve_files(options);
    print_line!("{error:#}");
    Err(error)
}

/// The kernel forgets the signal for the death of the parent as soon as a file is created for another user. The parent
/// has the other end of the standard output.
fn end_with_parent() {
    let mut output = libc::pollfd { fd: libc::STDOUT_FILENO, events: 0, revents: 0 };
    // SAFETY: the pointer is valid for one entry.
    while unsafe { libc::poll(&raw mut output, 1, -1) } != 1 {}
    std::process::exit(1);
}

fn serve_files(ShareFiles { volume, dir }: &ShareFiles) -> Result<Infallible> {
    let listener = TcpListener::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    let target = agent_dir(dir, AGENT).join(format!("{volume}.files"));
    std::fs::create_dir_all(&target).with_context(|| format!("create {}", target.display()))?;
    // A process before this one may have died here.
    mounts::unmount(&target)?;
    let tree = mount(dir, &volume.to_string(), &target).and_then(|()| Ok(Ext4::open(&target)?));
    // Only the descriptors of this process keep the file system from now on, so it is unmounted however the process ends.
    mounts::unmount_lazily(&target)?;
    Ok(serve(tree?, volume.as_u128(), listener, bootstrap::service_credentials(dir)?)?)
}

fn mount(dir: &Path, volume: &str, target: &Path) -> Result<()> {
    let status = status_of(dir, volume, AGENT)?.context("the volume was detached in the meantime")?;
    let device = device::device_of(&status)?;
    let mut mkfs_options = vec!["-b", "4096", "-I", "256", "-O", "has_journal"];
    if file_system::size(&device)? >= LARGE_FROM_BYTES {
        mkfs_options.extend(["-J", "size=64"]);
    }
    let owned = |options: &[&str]| options.iter().map(|option| (*option).to_owned()).collect::<Vec<_>>();
    let mounting = Mounting {
        device: &device,
        target,
        desired: Some(FileSystem::Ext4),
        overwrite: false,
        mkfs_options: &owned(&mkfs_options),
        mount_options: &owned(&["noatime", "nodev", "nosuid", "noexec", "errors=remount-ro", "data=ordered"]),
        read_only: false,
    };
    device::run_mounting(&mounting, &status, |command| call_agent(dir, AGENT, command))?;
    Ok(check_features(&device)?)
}
