//! The log of a process, on its standard error. `HOLDFAST_LOG` has the filter, such as `holdfast_agent=debug,info`.

use std::io::{self, IsTerminal as _};

use tracing_subscriber::EnvFilter;

const VARIABLE: &str = "HOLDFAST_LOG";

/// Targets of released versions, which filters go on naming, with the present targets of their code. A filter matches
/// the beginning of a target. So the storage node has its `::`: other crates begin with its name.
const FORMER_TARGETS: [(&str, &str); 27] = [
    ("holdfast::enroll", "holdfast_daemon_enrollment"),
    ("holdfast::mover", "holdfast_backup_cluster::mover"),
    ("holdfast::supervise", "holdfast_daemon_process::supervisor"),
    ("holdfast_agent", "holdfast_attach_agent"),
    ("holdfast_agent::credentials", "holdfast_attach_peers::credentials"),
    ("holdfast_agent::loop_device", "holdfast_attach_kernel::loop_device"),
    ("holdfast_agent::peers", "holdfast_attach_peers::peers"),
    ("holdfast_agent::volume::attachment", "holdfast_attach_peers::replicas"),
    ("holdfast_api", "holdfast_wire_api"),
    ("holdfast_cipher", "holdfast_encryption_cipher"),
    ("holdfast_client", "holdfast_attach_client"),
    ("holdfast_consensus", "holdfast_storage_node_consensus"),
    ("holdfast_disk", "holdfast_storage_node_disk"),
    ("holdfast_format", "holdfast_backup_format"),
    ("holdfast_fuse", "holdfast_attach_fuse"),
    ("holdfast_keyring", "holdfast_encryption_keyring"),
    ("holdfast_metadata", "holdfast_storage_node_metadata"),
    ("holdfast_mover", "holdfast_backup_mover"),
    ("holdfast_nbd", "holdfast_attach_nbd"),
    ("holdfast_node::", "holdfast_storage_node::"),
    ("holdfast_protocol", "holdfast_wire_protocol"),
    ("holdfast_replica", "holdfast_storage_node_replica"),
    ("holdfast_repository", "holdfast_backup_repository"),
    ("holdfast_shard", "holdfast_storage_node_shard"),
    ("holdfast_store", "holdfast_storage_node_store"),
    ("holdfast_transport", "holdfast_wire_transport"),
    ("holdfast_volume", "holdfast_storage_node_volume"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// With colours on a terminal.
    Text,
    /// One object on each line.
    Json,
}

/// Sets up the log. The filter is the first valid one of `HOLDFAST_LOG`, the variables in `aliases`, and
/// `default_filter`.
///
/// # Panics
/// It was set up before.
pub fn init(format: Format, default_filter: &str, aliases: &[&str]) {
    let values = [VARIABLE].iter().chain(aliases).filter_map(|name| std::env::var(name).ok());
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter(values, default_filter)).with_writer(io::stderr);
    match format {
        Format::Text => subscriber.with_ansi(io::stderr().is_terminal()).init(),
        Format::Json => subscriber.json().init(),
    }
}

fn filter(mut values: impl Iterator<Item = String>, default_filter: &str) -> EnvFilter {
    let chosen = values.find_map(|value| EnvFilter::try_new(with_present_targets(&value)).ok());
    chosen.unwrap_or_else(|| EnvFilter::new(default_filter))
}

/// Repeats each directive that names a former target for the present ones.
fn with_present_targets(filter: &str) -> String {
    let mut directives: Vec<(&str, &str)> = filter
        .split(',')
        .map(|directive| directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len())))
        .collect();
    // Of two directives for one target the later one counts, and that has to be the one that was more specific.
    directives.sort_by_key(|(target, _)| target.len());
    let mut translated = Vec::new();
    for (target, rest) in directives {
        for (former, present) in FORMER_TARGETS {
            if let Some(module) = target.strip_prefix(former) {
                translated.push(format!("{present}{module}{rest}"));
            } else if former.starts_with(target) && !present.starts_with(target) {
                translated.push(format!("{present}{rest}"));
            }
        }
    }
    translated.push(filter.to_owned());
    translated.join(",")
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    /// The targets, out of some present ones, whose debug events pass the filter that these variables give.
    fn debug_targets(values: &[&str]) -> Vec<&'static str> {
        let filter = filter(values.iter().map(|value| (*value).to_owned()), "holdfast_operator=debug");
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter).finish();
        macro_rules! enabled {
            ($($target:literal),*) => {
                [$(tracing::event_enabled!(target: $target, Level::DEBUG).then_some($target)),*]
            };
        }
        let targets = tracing::subscriber::with_default(subscriber, || {
            enabled!(
                "holdfast_attach_agent::volume",
                "holdfast_attach_peers::peers",
                "holdfast_backup_cluster::mover::jobs",
                "holdfast_backup_mover::store",
                "holdfast_daemon_enrollment",
                "holdfast_operator::lease",
                "holdfast_storage_node::api",
                "holdfast_storage_node_disk",
                "holdfast_wire_transport"
            )
        });
        targets.into_iter().flatten().collect()
    }

    #[test]
    fn filters_of_released_versions_select_the_same_code() {
        let agent = "holdfast_attach_agent::volume";
        let peers = "holdfast_attach_peers::peers";
        let cases: [(&str, &[&str]); 13] = [
            ("holdfast_agent=debug,info", &[agent, peers]),
            ("holdfast_agent", &[agent, peers]),
            ("holdfast_agent::volume=debug", &[agent]),
            ("holdfast_agent::peers=debug", &[peers]),
            ("holdfast_agent::peers=off,holdfast_agent=debug", &[agent]),
            ("holdfast_node=debug", &["holdfast_storage_node::api"]),
            ("holdfast_node::api=debug", &["holdfast_storage_node::api"]),
            ("holdfast_disk=debug", &["holdfast_storage_node_disk"]),
            ("holdfast_transport=debug", &["holdfast_wire_transport"]),
            ("holdfast_mover=debug", &["holdfast_backup_mover::store"]),
            ("holdfast::mover=debug", &["holdfast_backup_cluster::mover::jobs"]),
            ("holdfast::enroll=debug", &["holdfast_daemon_enrollment"]),
            ("holdfast=info,holdfast_attach=debug", &[agent, peers]),
        ];
        for (value, expected) in cases {
            assert_eq!(debug_targets(&[value]), expected, "{value}");
        }
    }

    #[test]
    fn the_first_valid_filter_counts() {
        assert_eq!(debug_targets(&[]), ["holdfast_operator::lease"]);
        assert_eq!(debug_targets(&["holdfast=loud"]), ["holdfast_operator::lease"]);
        assert_eq!(debug_targets(&["holdfast=loud", "holdfast_wire=debug", "debug"]), ["holdfast_wire_transport"]);
    }
}
