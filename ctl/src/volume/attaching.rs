//! `holdfast attach` and `holdfast detach`.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use holdfast_attach_control::{VolumeSpec, WhenFull};
use holdfast_attach_peers::AttachMode;
use holdfast_encryption_cipher::VolumeKey;
use holdfast_host::trim::Trims;
use holdfast_wire_api::labels::RESTORE_LABEL;
use holdfast_wire_api::v1;
use serde_json::{Value, json};

use super::local_agent::{agent_dir, call_agent, ensure_agent, nodes_of, status_of};
use super::{mount_notes, when_full};
use crate::args::{Attach, ClusterOptions, Detach};
use crate::client::{Cluster, block_on};
use crate::output::print_line;
use crate::share::mounting;
use crate::{dev, device, keys, output, volume};

const ADDRESS_POLL_INTERVAL: Duration = Duration::from_secs(2);

pub fn attach(cluster: ClusterOptions, options: Attach) -> Result<()> {
    let dir = dev::directory(cluster)?;
    if let Some(directory) = &options.how.share {
        return attach_share(&dir, directory, &options);
    }
    let status = attach_here(&dir, &options)?;
    // The volume is attached, also if its agent is being restarted now.
    if status["device"].is_string()
        && let Ok(agent) = call_agent(&dir, &options.agent, json!({ "command": "status" }))
        && let Some(warning) = agent["device_warning"].as_str()
    {
        eprintln!("warning: {warning}");
    }
    if options.format.json {
        return output::print_json(&status);
    }
    let shown = status["nbd_socket"].as_str().map(PathBuf::from).map_or_else(|| device::device_of(&status), Ok)?;
    print_line!("{}", shown.display());
    Ok(())
}

fn attach_share(dir: &Path, directory: &Path, options: &Attach) -> Result<()> {
    let volume = block_on(volume::get_unless_deleting(&Cluster::open(dir)?, &options.volume))?;
    volume::ensure_not_held(&volume, "mounted")?;
    let cache_ms = if options.no_cache { 0 } else { holdfast_attach_control::SHARE_CACHE_MS };
    let status = mounting::mount(dir, &volume, directory, cache_ms, &options.agent)?;
    std::fs::write(name_note(dir, &options.agent, &volume.volume_id), &volume.name)
        .context("record the share's name")?;
    output::print_result(options.format, &mounting::directory_of(&status)?.display().to_string(), &json!(status))
}

/// Attaches a volume through an agent of this host, and starts the agent if it is not running. Returns the agent's
/// status of the volume.
pub fn attach_here(dir: &Path, options: &Attach) -> Result<Value> {
    let cluster = Cluster::open(dir)?;
    let volume = block_on(volume::get_unless_deleting(&cluster, &options.volume))?;
    volume::ensure_not_held(&volume, "attached")?;
    ensure!(
        !volume.labels.contains_key(RESTORE_LABEL),
        "volume {} is still being restored from a backup; wait until that is complete",
        volume.name
    );
    ensure!(
        !volume.is_share(),
        "volume {0} is a share: mount it with: holdfast attach {0} --share DIR, or attach a clone of it",
        volume.name
    );
    ensure!(
        !volume.is_only_for_servers(),
        "volume {} belongs to a keyspace or a store, so only its servers attach it",
        volume.name
    );
    let is_own_shared =
        |attachment: &v1::Attachment| attachment.holder == options.agent && attachment.access().is_shared();
    ensure!(
        options.shared || !volume.attachments.iter().any(is_own_shared),
        "this host has volume {0} attached with --shared: add that option, or end the attachment with `holdfast detach \
         {0}` or `holdfast volume fence {0} --holder {1}`",
        volume.name,
        options.agent
    );
    let key = block_on(keys::unwrap(&options.keys, &volume))?;
    let directory = options.how.mount.as_deref().map(device::mount_directory).transpose()?;
    let call = |command| call_agent(dir, &options.agent, command);
    let attach = || {
        ensure_agent(dir, &options.agent)?;
        if let Some(directory) = &directory {
            let status = status_of(dir, &volume.volume_id, &options.agent)?;
            device::check_unused(directory, status.and_then(|status| device::device_of(&status).ok()).as_deref())?;
        }
        let spec = spec(&volume, key.clone(), options)?;
        if options.shared {
            return attach_shared(&cluster, spec, &options.agent, call);
        }
        attach_at_present_addresses(&cluster, spec, &call)
    };
    let status = match attach() {
        // An agent without volumes shuts down after a minute, which may just have happened. Start another one.
        Err(error) if error.to_string().ends_with("(shutting-down)") => {
            holdfast_attach_agent::wait_for_predecessor(&agent_dir(dir, &options.agent))?;
            attach()?
        }
        attached => attached?,
    };
    std::fs::write(name_note(dir, &options.agent, &volume.volume_id), &volume.name)
        .context("record the volume's name")?;
    if let Some(directory) = &directory {
        mount(dir, &volume, &status, directory, options)?;
    }
    if let Some(chosen) = options.when_full {
        when_full::set(dir, &volume.volume_id, &options.agent, chosen)?;
    }
    Ok(status)
}

/// Writes wait for space while the tools run, whatever was chosen for later. A mounted volume keeps the settings that the
/// options do not name.
fn mount(dir: &Path, volume: &v1::Volume, status: &Value, directory: &Path, options: &Attach) -> Result<()> {
    let id = &volume.volume_id;
    let agent = &options.agent;
    let is_mounted = device::is_mounted_at(&device::device_of(status)?, directory)?;
    if !is_mounted || options.trim_every.is_some() {
        let trims = Trims::new(agent_dir(dir, agent));
        trims.set(id.parse()?, options.trim_every.unwrap_or_default()).context("record when to trim the volume")?;
    }
    if is_mounted {
        return Ok(());
    }
    if let Some(reason) = when_full::reason(status) {
        bail!("an earlier use of volume {} has not ended, because {reason}", volume.name);
    }
    // Record the directory before the mount, so that `detach` finds it even if this process dies in between.
    let note = mount_notes::path(&agent_dir(dir, agent), id);
    std::fs::write(&note, directory.as_os_str().as_encoded_bytes()).context("record the mount")?;
    when_full::set(dir, id, agent, WhenFull::Wait)?;
    let desired =
        device::MountOptions { volume: &volume.name, directory, kind: options.fs, overwrite: options.overwrite };
    when_full::reporting(dir, id, agent, || device::mount(status, &desired, |command| call_agent(dir, agent, command)))
}

/// The control API grants a shared epoch, and the agent serves it.
fn attach_shared(
    cluster: &Cluster,
    mut spec: VolumeSpec,
    holder: &str,
    call_agent: impl Fn(Value) -> Result<Value> + Sync,
) -> Result<Value> {
    let access = if spec.read_only { v1::Access::Reader } else { v1::Access::Writer };
    let (volume_id, holder) = (spec.volume.to_string(), holder.to_owned());
    let request = v1::AttachVolumeRequest { volume_id, holder, access: access.into(), ..Default::default() };
    let granted = block_on(async { Ok(cluster.client().attach_volume(&request).await?) })?;
    spec.mode = AttachMode::Resume { epoch: granted.epoch };
    let status = attach_at_present_addresses(cluster, spec, &call_agent);
    // An agent that is still at work on the command will use the epoch.
    if status.as_ref().is_err_and(|error| !error.to_string().ends_with("(pending)")) && !granted.already {
        block_on(async { Ok(cluster.client().detach_volume(&request.volume_id, granted.epoch).await?) })?;
    }
    status
}

/// The catalogue learns some seconds late that nodes have moved, and an agent that reaches none of them cannot learn it. So
/// the command is repeated if their addresses change while the agent works on it, or if it is refused by nodes that the
/// replicas have just left.
fn attach_at_present_addresses(
    cluster: &Cluster,
    spec: VolumeSpec,
    call_agent: &(impl Fn(Value) -> Result<Value> + Sync),
) -> Result<Value> {
    let command = json!({ "command": "attach", "volume": spec });
    let (sender, answers) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || sender.send(call_agent(command)).is_ok());
        loop {
            let refusal = match answers.recv_timeout(ADDRESS_POLL_INTERVAL) {
                Err(mpsc::RecvTimeoutError::Timeout) => None,
                Ok(Err(error)) if error.to_string().ends_with("(refused)") => Some(error),
                answer => return answer?,
            };
            if let Ok(volume) = block_on(volume::get(cluster, &spec.volume.to_string())) {
                let nodes = nodes_of(&volume)?;
                if nodes.iter().any(|node| !spec.nodes.contains(node)) {
                    return attach_at_present_addresses(cluster, VolumeSpec { nodes, ..spec }, call_agent);
                }
            }
            if let Some(refusal) = refusal {
                return Err(refusal);
            }
        }
    })
}

/// The agent serves the volume on the NBD socket if there is one, and as a device otherwise.
fn spec(volume: &v1::Volume, key: Option<VolumeKey>, options: &Attach) -> Result<VolumeSpec> {
    let nbd_socket = options.how.nbd_socket.as_ref().map(std::path::absolute).transpose()?;
    Ok(VolumeSpec {
        volume: volume.volume_id.parse()?,
        nodes: nodes_of(volume)?,
        mode: if options.take_over { AttachMode::TakeOver } else { AttachMode::Attach },
        device: nbd_socket.is_none(),
        nbd_socket,
        read_only: options.read_only,
        unavailable_after_ms: options.unavailable_after.map(|seconds| u64::from(seconds) * 1000),
        key,
    })
}

/// File with the name under which a volume was attached. With it, `detach` finds the volume even if no storage node
/// answers.
fn name_note(cluster_dir: &Path, agent: &str, volume: &str) -> PathBuf {
    agent_dir(cluster_dir, agent).join(format!("{volume}.name"))
}

pub fn detach(cluster: ClusterOptions, options: Detach) -> Result<()> {
    let dir = dev::directory(cluster)?;
    let volume = match attached_as(&dir, &options.agent, &options.volume) {
        Some(volume) => volume,
        None => block_on(volume::get(&Cluster::open(&dir)?, &options.volume))?.volume_id,
    };
    let unmounted = match mounting::status(&dir, &volume, &options.agent)? {
        Some(share) => Some(mounting::unmount(&dir, &share, &options.agent, options.force)?),
        None => mounting::remove_revoked(&dir, &volume, &options.agent)?,
    };
    if let Some(lost) = unmounted {
        let message =
            if lost == 0 { "detached".to_owned() } else { format!("detached; {lost} writes were not confirmed") };
        return output::print_result(
            options.format,
            &message,
            &json!({ "detached": options.volume, "unconfirmedWrites": lost }),
        );
    }
    let detached = detach_here(&dir, &volume, &options.agent, options.force)?;
    let Some(unconfirmed) = detached["unconfirmed_writes"].as_u64() else {
        return output::print_result(options.format, "detached", &json!({ "detached": options.volume }));
    };
    let message = format!(
        "detached from this host, but the storage nodes did not answer: {unconfirmed} writes were not confirmed, and \
         the cluster still has the volume attached to this host. To attach it again: holdfast attach {} --take-over, \
         or --shared if it was shared",
        options.volume
    );
    output::print_result(
        options.format,
        &message,
        &json!({ "detached": options.volume, "unconfirmedWrites": unconfirmed }),
    )
}

/// Returns the volume that the agent has attached under this name or identifier. Returns `None` if there is none or
/// more than one.
fn attached_as(dir: &Path, agent: &str, name: &str) -> Option<String> {
    let status = call_agent(dir, agent, json!({ "command": "status" })).ok()?;
    let attached = status["volumes"].as_array()?.iter().filter_map(|volume| volume["volume"].as_str());
    let shares = status["shares"].as_array().into_iter().flatten().filter_map(|share| share["spec"]["volume"].as_str());
    let is_named = |volume: &&str| {
        *volume == name || std::fs::read_to_string(name_note(dir, agent, volume)).is_ok_and(|noted| noted == name)
    };
    let mut found = attached.chain(shares).filter(is_named);
    // Two volumes can have the same name here: one was deleted, and its name was given to another.
    found.next().filter(|_| found.next().is_none()).map(str::to_owned)
}

/// Unmounts the volume if `attach --mount` has mounted it, and detaches it. Returns the agent's answer.
pub fn detach_here(dir: &Path, volume: &str, agent: &str, force: bool) -> Result<Value> {
    let note = mount_notes::path(&agent_dir(dir, agent), volume);
    let status = status_of(dir, volume, agent)?;
    let device = status.as_ref().and_then(|status| device::device_of(status).ok());
    if let Some(reason) = status.as_ref().and_then(when_full::reason) {
        ensure!(force, "{reason}; to give these writes up and detach the volume anyway, add --force");
        eprintln!("warning: the writes that wait for space are given up, as by a loss of power");
    }
    if force && device.is_some() {
        // The unmount writes, too.
        when_full::set(dir, volume, agent, WhenFull::Stop)?;
    }
    let trims = Trims::new(agent_dir(dir, agent));
    let _pause = if force { None } else { trims.pause(volume.parse()?) };
    let mounted = std::fs::read(&note).ok().zip(device);
    let unmount = || match &mounted {
        Some((directory, device)) => device::unmount(device, Path::new(std::ffi::OsStr::from_bytes(directory)), force),
        None => Ok(()),
    };
    let detach = || call_agent(dir, agent, json!({ "command": "detach", "volume": volume, "force": force }));
    let answers = status.as_ref().is_none_or(leader_answers);
    let detached = if force && !answers {
        // Unmounting would wait for the storage. Detach first, so that all waiting requests fail.
        let detached = detach()?;
        unmount()?;
        detached
    } else {
        when_full::reporting(dir, volume, agent, unmount)?;
        match detach() {
            Err(error) if !answers => return Err(error.context("to detach it anyway, add --force")),
            detached => detached?,
        }
    };
    for note in [note, name_note(dir, agent, volume)] {
        match std::fs::remove_file(&note) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(error).context("remove the record of the volume");
            }
            _ => {}
        }
    }
    trims.remove(volume.parse()?);
    Ok(detached)
}

/// Returns whether the agent is connected to the node that leads the volume.
fn leader_answers(status: &Value) -> bool {
    let nodes = status["nodes"].as_array().into_iter().flatten();
    let mut leading = nodes.filter(|node| node["node"] == status["leader"]);
    leading.any(|node| node["connected"] == true)
}
