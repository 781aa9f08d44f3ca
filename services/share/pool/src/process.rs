//! The process of one share: it mounts the device where nobody else sees it, and serves its files.
//!
//! Its standard input is the socket at which agents connect, and its standard output a socket to the server.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_attach_control::{AgentStatus, FormattedState, VolumeStatus};
use holdfast_attach_kernel::loop_device::{self, Removal};
use holdfast_host::content::Note;
use holdfast_host::file_system::{self, FileSystem, FileSystemError};
use holdfast_host::mounting::Mounting;
use holdfast_host::{ext4, mounts};
use holdfast_service_names::BYTES_PER_INODE;
use holdfast_share_server::{Ext4, Ext4Error, Lease, Orders, Serving, check_features, inbox};
use serde_json::json;

use crate::agent::Agent;
use crate::config::{Files, identity, mount_point};
use crate::messages::{Fault, Report, Request, line};

/// From this size on, the journal would be larger than 64 MiB by default, and its replay is part of every pause.
const LARGE_FROM_BYTES: u64 = 8 << 30;
/// The server's own files take a quarter of these.
const INODES_MIN: u64 = 1024;

const MOUNT_OPTIONS: [&str; 9] = [
    "noatime",
    "nodev",
    "nosuid",
    "noexec",
    "errors=remount-ro",
    "data=ordered",
    // New blocks are not first marked as unwritten, so their data can be written at the same time as the journal.
    "dioread_lock",
    // A new block whose write has failed must not become part of a file: it has the data of a removed one.
    "data_err=abort",
    // A write to a volume is durable when it completes, so a flush would only cost a change of threads.
    "barrier=0",
];

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Serves until the process has to end.
///
/// # Errors
/// Why it ends, if it was not started by a server. A server gets a report instead.
pub fn serve_files(files: &Files) -> Result<()> {
    let server = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    let _span = tracing::error_span!("service", name = files.name).entered();
    let Err(error) = run(files, &server);
    let is_unsuitable = error.downcast_ref().is_some_and(FileSystemError::is_about_content)
        || matches!(error.downcast_ref(), Some(Ext4Error::Needs(_)));
    let fault = match error.downcast_ref() {
        Some(FileSystemError::Damaged { .. }) => Fault::Damaged,
        _ if is_unsuitable => Fault::Unsuitable,
        _ => Fault::Other,
    };
    Ok((&server).write_all(&line(&Report::Failed { message: format!("{error:#}"), fault }))?)
}

fn run(Files { volume, dir, pki, check, repair, bytes_per_inode, .. }: &Files, mut server: &UnixStream) -> Result<!> {
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let ((orders, inbox), (size_sender, sizes), requests) = (inbox(), channel(), server.try_clone()?);
    thread::Builder::new().name("orders".into()).spawn(move || read_requests(requests, &orders, &size_sender))?;

    let agent = Agent::new(dir);
    let status: AgentStatus = agent.call_blocking(&json!({ "command": "status" }))?;
    let status = status.volumes.into_iter().find(|status| status.volume == *volume);
    let status = status.context("the volume was detached in the meantime")?;
    let device = status.device.clone().context("the volume has no device")?;
    let (lease, size_bytes) = (Lease::open(&device).context("open the device")?, file_system::size(&device)?);

    let name = loop_device::name(*volume, status.epoch.unwrap_or_default());
    if let Some(number) = loop_device::find(&name) {
        // It goes with its last user, which is this process. So none stays behind if the agent is killed too, as in a container.
        loop_device::remove(number, &name, Removal::Force)?;
    }
    let target = mount_point(dir, *volume);
    std::fs::create_dir_all(&target).with_context(|| format!("create {}", target.display()))?;
    // A process before this one may have died here.
    mounts::unmount_lazily(&target)?;
    if *repair {
        server.write_all(&line(&Report::Examined(ext4::repair(&device)?)))?;
    } else if *check {
        let is_formatted = status.formatted.is_none_or(|noted| Note::from(noted) == Note::Carries);
        let damage = if is_formatted { ext4::find_damage(&device)? } else { None };
        server.write_all(&line(&Report::Examined(damage.unwrap_or_default())))?;
    }
    let tree = mount(&agent, &status, &device, &target, *bytes_per_inode).and_then(|()| Ok(Ext4::open(&target)?));
    // Only the descriptors of this process keep the file system from now on, so it is unmounted however the process ends.
    mounts::unmount_lazily(&target)?;
    std::fs::remove_dir(&target).with_context(|| format!("remove {}", target.display()))?;

    let tree = tree?;
    let grow = tree.grower()?;
    thread::Builder::new().name("growth".into()).spawn(move || follow_size(device, size_bytes, &sizes, grow))?;
    let serving = Serving { tree, lease, volume: volume.as_u128(), listener, identity: identity(pki), inbox };
    // If the server has ended, the other thread ends this process.
    serving.run(|status| drop(server.write_all(&line(&Report::Status(status))))).map_err(anyhow::Error::from)
}

/// Ends the process when the server has ended. The kernel's signal for that is forgotten as soon as a file is created for
/// another user.
fn read_requests(server: UnixStream, orders: &Orders, sizes: &Sender<u64>) {
    let mut largest_bytes = 0;
    for request in BufReader::new(server).lines().map_while(|line| serde_json::from_str(&line.ok()?).ok()) {
        match request {
            Request::Order(order) => orders.send(order),
            Request::Volume { size_bytes, are_disks_full } => {
                orders.set_disks_full(are_disks_full);
                if size_bytes > largest_bytes {
                    largest_bytes = size_bytes;
                    let _ = sizes.send(size_bytes);
                }
            }
        }
    }
    std::process::exit(1);
}

/// `size_bytes`: that of the device before it was mounted, which the file system has at least.
fn follow_size(device: PathBuf, size_bytes: u64, sizes: &Receiver<u64>, grow: impl Fn(u64) -> io::Result<()>) {
    for desired in sizes.iter().filter(|desired| *desired > size_bytes) {
        // The agent learns the size by itself.
        while file_system::size(&device).is_ok_and(|size| size < desired) {
            thread::sleep(POLL_INTERVAL);
        }
        if let Err(error) = grow(desired) {
            tracing::info!(%error, "cannot grow the mounted file system of a share; mounting it again");
            std::process::exit(0);
        }
    }
}

fn mount(agent: &Agent, status: &VolumeStatus, device: &Path, target: &Path, bytes_per_inode: u64) -> Result<()> {
    let size_bytes = file_system::size(device)?;
    let inode_ratio = bytes_per_inode.min(size_bytes / INODES_MIN).to_string();
    let mut mkfs_options = vec!["-b", "4096", "-I", "256", "-O", "has_journal"];
    if BYTES_PER_INODE.contains(&bytes_per_inode) {
        mkfs_options.extend(["-i", &inode_ratio]);
    }
    if size_bytes >= LARGE_FROM_BYTES {
        mkfs_options.extend(["-J", "size=64"]);
    }
    let owned = |options: &[&str]| options.iter().map(|option| (*option).to_owned()).collect::<Vec<_>>();
    let mounting = Mounting {
        device,
        target,
        desired: Some(FileSystem::Ext4),
        overwrite: false,
        mkfs_options: &owned(&mkfs_options),
        mount_options: &owned(&MOUNT_OPTIONS),
        read_only: false,
    };
    let noted = status.formatted.context("the agent does not know yet whether the volume was formatted")?;
    let note = |note: Note| {
        let formatted = FormattedState::from(note);
        agent.call_blocking::<()>(
            &json!({ "command": "set-formatted", "volume": status.volume, "formatted": formatted }),
        )?;
        anyhow::Ok(())
    };
    mounting.run(noted.into(), note)?;
    Ok(check_features(device)?)
}
