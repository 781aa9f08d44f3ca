//! `holdfast`: one program for the storage node, the attach agent and all commands for administrators.

#![deny(clippy::print_stdout, reason = "it panics if the output is closed; `output::print_line` does not")]

#[cfg(test)]
mod advised_commands;
mod allocator;
mod args;
mod backup;
mod balance;
mod client;
mod cluster;
mod daemon;
mod demo;
mod dev;
mod device;
mod disk;
mod explain;
mod filling;
mod health;
mod keys;
mod keyspace;
mod mirror;
mod mirror_spec;
mod named;
mod nbd_client;
mod node;
mod output;
mod progress;
mod recover;
#[cfg(test)]
mod reference;
mod revert;
mod s3;
mod salvage;
mod service;
mod share;
mod show;
mod snapshot;
mod status;
mod store;
mod store_kinds;
mod support_bundle;
mod tables;
mod ui;
mod volume;

use std::process::ExitCode;

use holdfast_daemon_process::logging::{self, Format};

use crate::args::{Arguments, Serve, Verb, Volume};

fn main() -> ExitCode {
    allocator::count_if_measured();
    let arguments = Arguments::of_this_process();
    #[cfg(debug_assertions)]
    plant();
    let default_level = match &arguments.verb {
        verb if verb.is_daemon() => "info",
        // The demo reports its own progress. Nodes that it kills would only cause warnings.
        Verb::Demo(_) => "error",
        _ => "warn",
    };
    logging::init(Format::Text, default_level, &[]);
    if matches!(&arguments.verb, Verb::StorageNode(options) if !options.no_huge_pages)
        && let Err(error) = allocator::huge_pages::prepare()
    {
        tracing::info!(
            error = format!("{error:#}"),
            "long buffers use small pages, which some disks write more slowly"
        );
    }
    if matches!(arguments.verb, Verb::StorageNode(_) | Verb::Serve(Serve::Etcd(_) | Serve::S3(_) | Serve::Tables(_))) {
        allocator::return_free_memory_when_idle();
    }
    if let Verb::Serve(Serve::Etcd(options)) = &arguments.verb {
        allocator::return_free_memory_near(options.memory.max(holdfast_keyspace_server::MEMORY_BYTES_MIN as u64));
    }
    let result = match arguments.verb {
        Verb::Demo(options) => demo::run(options),
        Verb::Dev(verb) => dev::run(arguments.cluster, verb),
        Verb::Cluster(verb) => cluster::run(arguments.cluster, verb),
        Verb::Balance(verb) => balance::run(arguments.cluster, verb),
        Verb::Node(verb) => node::run(arguments.cluster, verb),
        Verb::StorageNode(options) => daemon::storage_node(*options),
        Verb::Disk(verb) => disk::run(arguments.cluster, verb),
        Verb::Status(format) => status::run(arguments.cluster, format),
        Verb::Ui(options) => ui::run(arguments.cluster, options),
        Verb::Volume(Volume::Salvage(options)) => salvage::running::run(arguments.cluster, &options),
        Verb::Volume(Volume::Import(options)) => salvage::import::run(arguments.cluster, &options),
        Verb::Volume(Volume::Revert(options)) => revert::run(arguments.cluster, &options),
        Verb::Volume(verb) => volume::run(arguments.cluster, verb),
        Verb::Share(verb) => share::run(arguments.cluster, verb),
        Verb::Keyspace(verb) => keyspace::run(arguments.cluster, verb),
        Verb::Tables(verb) => tables::run(arguments.cluster, verb),
        Verb::S3(verb) => s3::run(arguments.cluster, verb),
        Verb::Snapshot(verb) => snapshot::run(arguments.cluster, verb),
        Verb::Backup(backup) => backup::run(arguments.cluster, backup),
        Verb::Mirror(mirror) => mirror::run(arguments.cluster, mirror),
        Verb::Explain(options) => explain::run(arguments.cluster, options),
        Verb::SupportBundle(options) => support_bundle::run(&arguments.cluster, options),
        Verb::Recover(options) => recover::run(&arguments.cluster, options),
        Verb::KubectlPlugin => {
            output::print_text(format_args!("{}", include_str!("kubectl-holdfast")));
            Ok(())
        }
        Verb::Agent(options) => daemon::agent(options),
        Verb::Keeper(options) => daemon::keeper(options),
        Verb::Mover(options) => daemon::mover(*options),
        Verb::Serve(verb) => daemon::serve(verb),
        Verb::Supervise(options) => holdfast_daemon_process::supervisor::run(&options.words),
        Verb::Attach(options) => volume::attaching::attach(arguments.cluster, options),
        Verb::Detach(options) => volume::attaching::detach(arguments.cluster, options),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::print_error(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Activates the planted bug of the store that a test selects, in this process and in those that it starts.
#[cfg(debug_assertions)]
fn plant() {
    if let Ok(name) = std::env::var("HOLDFAST_PLANTED") {
        let bug = holdfast_storage_node_store::bugs::ALL.iter().find(|bug| bug.name() == name);
        holdfast_testkit_planted::plant_everywhere(
            *bug.unwrap_or_else(|| panic!("the store has no planted bug {name}")),
        );
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn arguments_of_released_versions_remain() {
        let today = holdfast_testkit_released::command_line(&Arguments::command());
        holdfast_testkit_released::assert_kept("holdfast", &today);
    }
}
