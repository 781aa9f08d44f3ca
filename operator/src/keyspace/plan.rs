//! Decides what the settings of a Keyspace have to be, and what its conditions are. Pure.

use holdfast_crds::{Keyspace, KeyspaceTls};
use holdfast_reasons::Reason;
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;

use super::objects;
use crate::conditions::Obstacle;
use crate::service::owner::Owner as _;

/// `address`: that of the Service of the servers.
pub fn settings(
    keyspace: &Keyspace,
    present: &v1::KeyspaceSettings,
    cluster_domain: &str,
    address: Option<&str>,
) -> v1::KeyspaceSettings {
    let spec = &keyspace.spec;
    let tls = match spec.tls {
        KeyspaceTls::Mutual => v1::KeyspaceTls::Mutual,
        KeyspaceTls::Server => v1::KeyspaceTls::Server,
        KeyspaceTls::None => v1::KeyspaceTls::None,
    };
    let further = address.into_iter().chain(spec.server_names.iter().map(|name| name.trim())).map(str::to_owned);
    v1::KeyspaceSettings {
        tls: tls.into(),
        names: objects::host_names(keyspace, cluster_domain).into_iter().chain(further).collect(),
        url: objects::endpoint(keyspace),
        authority_generation: spec.credentials_generation.unwrap_or(0).unsigned_abs(),
        history_seconds: spec.history_seconds.unwrap_or(0).unsigned_abs().into(),
        progress_interval_ms: present.progress_interval_ms,
    }
}

/// What keeps a keyspace that is served from being ready. `size`: that of its spec.
pub fn obstacle(served: &v1::KeyspaceStatus, size: u64) -> Option<Obstacle> {
    let quota = format_size(served.quota_bytes);
    if served.is_importing {
        let meaning = Reason::Importing.meanings()[0];
        Some(Obstacle::new(Reason::Importing, format!("{}: {}", meaning.text, meaning.action)))
    } else if served.quota_bytes < size {
        Some(Obstacle::new(
            Reason::ClaimPending,
            format!("it serves with {quota} while its claim grows; the events of the claim say why if it stays"),
        ))
    } else if served.used_percent() == 100 {
        Some(Keyspace::obstacle(
            Reason::KeyspaceFull,
            format_args!("its keys, values and history have reached {quota}, so it refuses puts"),
        ))
    } else {
        None
    }
}
