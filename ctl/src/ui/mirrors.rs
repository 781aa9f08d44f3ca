//! The mirrors of the console's cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use holdfast_views::{Mirror, Reason};

use crate::args::{BackupOptions, ClusterOptions};
use crate::client::{self, block_on};
use crate::mirror;
use crate::mirror_spec::{Spec, SpecFile};

/// By their names. It blocks for at most `within`.
pub fn list(cluster: ClusterOptions, store: &BackupOptions, within: Duration) -> Result<BTreeMap<String, Mirror>> {
    let Some(dir) = &cluster.dir else { return Ok(BTreeMap::new()) };
    let specs = SpecFile::all(dir)?;
    let cluster = &client::open(cluster)?;
    let read = async |Spec { name, volumes, .. }| {
        let view = tokio::time::timeout(within, mirror::view(cluster, store, &name)).await;
        let view = view.context("its store does not answer").flatten().unwrap_or_else(|error| {
            let message = format!("the state of the mirror {name} cannot be read: {error:#}");
            let action = "start the console with --store and --key-file of that mirror".to_owned();
            Mirror {
                members: volumes,
                problem: Some(Reason { message, action, ..Reason::default() }),
                ..Mirror::default()
            }
        });
        (name, view)
    };
    block_on(async { Ok(join_all(specs.into_iter().map(read)).await.into_iter().collect()) })
}
