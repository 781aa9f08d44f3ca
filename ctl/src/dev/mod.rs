//! `holdfast dev`: a local cluster of real storage nodes on loopback, run by one supervisor in the foreground.

pub mod bootstrap;
pub mod control;
mod environment;
pub mod layout;
mod servers;
pub mod supervisor;

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result};
use holdfast_service_names::Kind;

use crate::args::{ClusterOptions, Dev, DevNode, DevUp};
use crate::client::{Cluster, block_on};
use crate::daemon;
use crate::output::print_line;
use layout::ClusterFile;
use supervisor::{Options, Supervisor};

pub fn run(cluster: ClusterOptions, verb: Dev) -> Result<()> {
    let (options, command): (_, fn(String) -> control::Command) = match verb {
        Dev::Up(options) => return block_on(up(options)),
        Dev::Node(DevNode::Stop(options)) => (options, control::Command::Stop),
        Dev::Node(DevNode::Start(options)) => (options, control::Command::Start),
    };
    let dir =
        options.dir.or(cluster.dir).context("no cluster given: add --dir DIR, the directory given to `dev up`")?;
    control::call(&dir, &command(options.name))
}

/// The directory of the cluster that the command line names.
pub fn directory(cluster: ClusterOptions) -> Result<PathBuf> {
    Ok(cluster.dir.context("no cluster given: add --cluster DIR, the directory given to `dev up`")?.canonicalize()?)
}

async fn up(options: DevUp) -> Result<()> {
    environment::check(options.shards)?;
    let services: Vec<Kind> = Kind::ALL.into_iter().filter(|kind| options.serve.contains(kind)).collect();
    if services.contains(&Kind::Share) {
        holdfast_share_pool::check_user()?;
    }
    std::fs::create_dir_all(&options.dir).with_context(|| format!("create {}", options.dir.display()))?;
    let dir = options.dir.canonicalize()?;
    let file = if ClusterFile::path(&dir).exists() {
        ClusterFile::load(&dir)?
    } else {
        let file = bootstrap::prepare(&dir, usize::from(options.nodes), &options.disks)?;
        if options.sparse {
            bootstrap::create_sparse_disks(&file, options.disk_size)?;
        }
        file
    };
    let supervisor = Supervisor::start(
        Options {
            dir: dir.clone(),
            restart: !options.no_restart,
            disk_bytes: options.disk_size,
            shards: options.shards,
            device_fault: options.device_fault,
            services: services.clone(),
        },
        file,
    )
    .await?;
    let cluster = Cluster::open_unmade(&dir)?;
    let is_bootstrapped = supervisor.is_bootstrapped();
    let running = supervisor.run();
    tokio::pin!(running);
    let starting = async {
        if let Err(error) = bootstrap::bootstrap(&cluster).await {
            return eprintln!("holdfast: not all nodes of the cluster are up yet: {error:#}");
        }
        if !is_bootstrapped.load(Ordering::Relaxed)
            && let Err(error) = bootstrap::set_balance(&cluster, options.balance).await
        {
            eprintln!("holdfast: the balancer keeps the mode needed: {error:#}");
        }
        is_bootstrapped.store(true, Ordering::Relaxed);
        let mut firsts = Vec::new();
        for kind in services {
            firsts.push((kind, daemon::provide_first(kind, &cluster, &dir, options.disk_size).await));
        }
        print_line!("cluster of {} nodes is up: holdfast --cluster {} status", cluster.api().len(), dir.display());
        for (kind, first) in firsts {
            match first {
                Ok(Some((clients, exports))) => print_line!("for {clients}: . {}", exports.display()),
                Ok(None) => {}
                Err(error) => eprintln!("holdfast: the cluster has no first {}: {error:#}", kind.noun()),
            }
        }
    };
    tokio::select! {
        result = &mut running => return result,
        () = starting => {}
    }
    running.await
}
