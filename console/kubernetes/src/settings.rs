//! Command-line arguments of the console.

use std::net::{Ipv6Addr, SocketAddr};

use clap::Parser;
use holdfast_console_server::PORT;
use holdfast_crds::ClusterRef;

#[derive(Parser)]
#[command(name = "holdfast-console", version, about = "Serves the console of a StorageCluster")]
pub struct Settings {
    /// The StorageCluster, as NAMESPACE/NAME
    #[arg(long)]
    pub cluster: ClusterRef,
    /// Address of the pages, and of /healthz
    #[arg(long, default_value_t = (Ipv6Addr::UNSPECIFIED, PORT).into())]
    pub listen: SocketAddr,
}
