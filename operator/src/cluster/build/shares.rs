//! Builds the pool of servers of shares. A server is privileged, since it creates loop devices and mounts them.

use holdfast_crds::names::{SHARES, SHARES_DIRECTORY_PORT};
use serde_json::json;

use super::hosts::host_path;
use super::pool::Pool;
use crate::object::{Object, selector};

pub(super) fn build(pool: &Pool<'_>) -> Vec<Object> {
    let inputs = pool.inputs;
    let run = inputs.layout().run_dir();
    let service = json!({
        "clusterIP": "None",
        "publishNotReadyAddresses": true,
        "selector": selector(inputs.layout(), SHARES),
        "ports": [{ "name": "directory", "port": SHARES_DIRECTORY_PORT, "protocol": "TCP" }],
    });
    let mounts = vec![
        json!({ "name": "run", "mountPath": run }),
        json!({ "name": "dev", "mountPath": "/dev" }),
        json!({ "name": "state", "mountPath": "/state" }),
    ];
    let options = ["--dir=/state".to_owned(), format!("--sockets={run}/nodes")];
    let mut container = pool.container(&options, &[("directory", SHARES_DIRECTORY_PORT)], mounts);
    container["securityContext"] = json!({ "privileged": true, "runAsUser": 0 });
    let volumes = vec![
        host_path("run", &run, "DirectoryOrCreate"),
        host_path("dev", "/dev", "Directory"),
        json!({ "name": "state", "emptyDir": {} }),
    ];
    pool.objects_with([
        pool.object("v1", "Service").with("spec", service),
        pool.deployment(pool.pod(&container, volumes)),
    ])
}
