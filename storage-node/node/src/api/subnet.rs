//! Moves the connections between storage nodes to the subnet for replication.
//!
//! Nodes always meet at their advertised addresses first, also after a connection in the subnet was lost. So a subnet that is
//! wrong or broken costs no quorum, the catalogue needs no second address, and agents need no route into the subnet.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use holdfast_reasons::Reason;
use holdfast_types::id::NodeId;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::node_client::NodeClient;
use ipnet::IpNet;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::convert;
use super::services::{PEER_WITHIN, Services};
use crate::config::Config;
use crate::control::Call;
use crate::peers::Link;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Several times as long as a move to the subnet takes.
const REPORTED_AFTER: Duration = Duration::from_secs(10);
/// A move interrupts the connection, so a subnet that keeps failing is not tried more often.
const MOVE_AGAIN_AFTER: Duration = Duration::from_secs(30);

pub(super) async fn keep(services: Arc<Services>) {
    let Some(subnet) = services.config.replication_subnet else { return };
    let mut moved_at: BTreeMap<NodeId, Instant> = BTreeMap::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        moved_at.retain(|_, at| at.elapsed() < MOVE_AGAIN_AFTER);
        let mut links = services.links().await;
        // Of each pair, the node with the lower identifier connects.
        links.retain(|node, link| services.node < *node && is_outside(link, subnet) && !moved_at.contains_key(node));
        if links.is_empty() || own_address(&services.config).is_none() {
            continue;
        }
        let mut addresses = services.addresses().await;
        addresses.retain(|node, _| links.contains_key(node));
        let searches: Vec<_> =
            addresses.values().map(|it| timeout(PEER_WITHIN, reachable_address(&services, &it.api, subnet))).collect();
        for (node, found) in addresses.keys().zip(futures::future::join_all(searches).await) {
            if let Ok(Some(address)) = found {
                moved_at.insert(*node, Instant::now());
                services.control.call(Call::Reconnect(*node, address)).await;
            }
        }
    }
}

/// It is read each time, because an interface may get its address after the start.
pub(super) fn own_address(config: &Config) -> Option<SocketAddr> {
    let subnet = config.replication_subnet?;
    if subnet.contains(&config.listen.ip()) && !config.listen.ip().is_unspecified() {
        return Some(config.listen);
    }
    let mut addresses = nix::ifaddrs::getifaddrs().ok()?.filter_map(|interface| {
        let address = interface.address?;
        address.as_sockaddr_in().map(|it| IpAddr::from(it.ip())).or(address.as_sockaddr_in6().map(|it| it.ip().into()))
    });
    Some(SocketAddr::new(addresses.find(|address| subnet.contains(address))?, config.listen.port()))
}

pub(super) fn problem(config: &Config, links: &BTreeMap<NodeId, Link>) -> Option<v1::Reason> {
    let subnet = config.replication_subnet?;
    let name = &config.name;
    let message = if own_address(config).is_none() {
        format!("{name} has no address in the subnet {subnet}, and replicates over another network")
    } else {
        let link = links.values().find(|link| is_outside(link, subnet) && link.lasts >= REPORTED_AFTER)?;
        format!("{name} does not reach the node {} in the subnet {subnet}, and uses another network", link.address)
    };
    Some(convert::reason_from_table(Reason::SubnetUnused, message, format!("node/{name}")))
}

fn is_outside(link: &Link, subnet: IpNet) -> bool {
    link.host.is_some_and(|host| !subnet.contains(&host))
}

async fn reachable_address(services: &Services, api: &str, subnet: IpNet) -> Option<SocketAddr> {
    let probe = NodeClient::new(services.peer(api).await.ok()?).probe(v1::ProbeRequest {}).await.ok()?.into_inner();
    let address =
        probe.replication_address.parse::<SocketAddr>().ok().filter(|address| subnet.contains(&address.ip()))?;
    TcpStream::connect(address).await.ok().map(|_| address)
}
