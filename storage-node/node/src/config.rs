//! The configuration of a storage node.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use holdfast_storage_node_metadata::spec::Name;
use holdfast_storage_node_store::superblock::PARTS_MAX;
use holdfast_types::device_rule::DeviceRule;
use holdfast_types::id::{ClusterId, NODE_DISKS_MAX, NodeId};
use holdfast_wire_protocol::{PROTOCOL_VERSION, PROTOCOL_VERSION_MIN};
use holdfast_wire_transport::PeerRole;
use holdfast_wire_transport::pki::{Identity, PkiError, Roots};
use ipnet::IpNet;

/// Smallest disk: space for the WAL, the group table and a few volumes.
pub const DISK_BYTES_MIN: u64 = 256 << 20;

/// Longest zone; values of Kubernetes labels have at most 63 bytes.
const ZONE_BYTES_MAX: usize = 253;
/// Longest advertised address: a DNS name, a colon and a port. The session protocol cannot send longer ones.
const ADDRESS_BYTES_MAX: usize = 261;

/// The class of the block devices that meet a rule.
#[derive(Clone, Debug)]
pub struct DeviceClass {
    pub class: String,
    pub rule: DeviceRule,
}

#[derive(Clone, Debug)]
pub struct Config {
    /// Shown to people; the node's identity is in its certificate.
    pub name: String,
    /// Directory for what the node stores outside its disk; created if it does not exist.
    pub dir: PathBuf,
    /// Block devices or files, one for each disk of the node. A file that does not exist is created with `disk_bytes`.
    pub devices: Vec<PathBuf>,
    /// If there are any, they fill `devices` at the start: with the node's own disks, and the empty devices that they
    /// select.
    pub device_rules: Vec<DeviceRule>,
    /// File with the paths of devices that the rules must not select, one on each line.
    pub reserved_devices: Option<PathBuf>,
    pub disk_bytes: u64,
    /// Files that are smaller are extended to this size, as soon as their file system has the space.
    pub grow_to_bytes: Option<u64>,
    /// Connections to other nodes move to this subnet, if both have an address in it.
    pub replication_subnet: Option<IpNet>,
    /// The first of these whose rule a device meets gives it its class.
    pub device_classes: Vec<DeviceClass>,
    /// The class of its other disks; `None`: `hdd` or `ssd`, as the kernel reports.
    pub disk_class: Option<String>,
    /// Most shards for which an empty device is formatted; `None`: one.
    pub shards: Option<NonZeroU8>,
    /// Threads that serve the open connections; `None`: as many as suit the disks and the cores.
    pub network_threads: Option<u8>,
    /// Where other nodes and the hosts that attach volumes connect.
    pub listen: SocketAddr,
    /// Where the control API listens.
    pub api: SocketAddr,
    /// The addresses at which others reach `listen` and `api`, `host:port`; names are resolved for each connection.
    /// `None`: the listen address itself.
    pub advertise: Option<String>,
    pub advertise_api: Option<String>,
    /// The failure domain above this node.
    pub zone: Option<String>,
    /// Where probes and scrapers connect, with plain HTTP; `None`: not served.
    pub http: Option<SocketAddr>,
    /// A directory with `ca.pem`, `<name>.pem` and `<name>.key`.
    pub pki: PathBuf,
    /// The cluster that an empty disk is formatted for and joins without a request; a disk of another cluster is
    /// refused.
    pub join: Option<Join>,
    /// A directory for a Unix socket by which agents of this host connect. The socket is named after the node, works
    /// without TLS, and accepts processes of this user and root only.
    pub sockets: Option<PathBuf>,
    /// Time from the end of one scrub of the disk to the start of the next.
    pub scrub_every: Duration,
    /// Time between two scans of the host's devices.
    pub scan_every: Duration,
    /// How long after the start a disk may be missing before its replicas are created elsewhere: the kernel may find it
    /// late.
    pub missing_after: Duration,
    /// How long a disk may hang, or lack space below it, before its replicas move to other disks.
    pub stalled_after: Duration,
    /// Makes the node behave like one of an older version of the protocol.
    pub protocol_max: Option<u16>,
    /// Trusts the disk's contents even if other nodes remember a later state of them.
    pub trust_disk: bool,
    /// Faults to inject into the devices, in the store's fault language: one text for all of them, or one for each.
    pub device_faults: Vec<String>,
}

/// The cluster that a node belongs to, and the nodes that it asks first.
#[derive(Clone, Debug)]
pub struct Join {
    pub cluster: ClusterId,
    /// Control APIs of other nodes, `host:port`.
    pub seeds: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("a disk of {found} bytes is too small: at least {DISK_BYTES_MIN} are needed")]
    DiskTooSmall { found: u64 },
    #[error("{address:?} is not a valid address to advertise: HOST:PORT is expected")]
    Advertise { address: String },
    #[error(
        "other nodes cannot reach this one at {address}: give a reachable address with --advertise and --advertise-api"
    )]
    Unspecified { address: SocketAddr },
    #[error("with --replication-subnet, --listen must be on all interfaces or in that subnet, not at {address}")]
    ListenOutsideSubnet { address: SocketAddr },
    #[error("a zone has 1 to 253 bytes, not {length}")]
    Zone { length: usize },
    #[error("a node has 1 to {NODE_DISKS_MAX} disks, not {count}")]
    DiskCount { count: usize },
    #[error("a device has 1 to {PARTS_MAX} shards, not {count}")]
    ShardCount { count: u8 },
    #[error("{} is given twice: each disk needs its own device", path.display())]
    DiskTwice { path: PathBuf },
    #[error("{faults} texts with device faults were given for {disks} disks: give one for all, or one for each")]
    FaultCount { faults: usize, disks: usize },
    #[error(
        "{pattern:?} is not a valid pattern ({cause}): use * for any text, ? for a character, [a-c] for one of some"
    )]
    Pattern { pattern: String, cause: &'static str },
    #[error("the node name {name:?} must be 1 to 63 lower-case letters, digits and hyphens")]
    Name { name: String },
    #[error("the disk class {class:?} must be 1 to 63 lower-case letters, digits and hyphens, and not the word any")]
    DiskClass { class: String },
}

impl Config {
    /// # Errors
    /// A field that is out of its bounds; the message is for the operator.
    pub fn check(&self) -> Result<(), ConfigError> {
        let label = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if self.name.is_empty() || self.name.len() > 63 || !self.name.bytes().all(label) {
            return Err(ConfigError::Name { name: self.name.clone() });
        }
        self.check_devices()?;
        let mut classes = self.device_classes.iter().map(|it| &it.class).chain(&self.disk_class);
        if let Some(class) = classes.find(|class| *class == "any" || Name::new(class).is_err()) {
            return Err(ConfigError::DiskClass { class: class.clone() });
        }
        if self
            .replication_subnet
            .is_some_and(|it| !self.listen.ip().is_unspecified() && !it.contains(&self.listen.ip()))
        {
            return Err(ConfigError::ListenOutsideSubnet { address: self.listen });
        }
        if self.disk_bytes < DISK_BYTES_MIN {
            return Err(ConfigError::DiskTooSmall { found: self.disk_bytes });
        }
        for (advertised, address) in [(&self.advertise, self.listen), (&self.advertise_api, self.api)] {
            match advertised {
                Some(address) if !is_host_and_port(address) => {
                    return Err(ConfigError::Advertise { address: address.clone() });
                }
                None if address.ip().is_unspecified() => return Err(ConfigError::Unspecified { address }),
                _ => {}
            }
        }
        match self.zone.as_ref().map(String::len) {
            None | Some(1..=ZONE_BYTES_MAX) => Ok(()),
            Some(length) => Err(ConfigError::Zone { length }),
        }
    }

    fn check_devices(&self) -> Result<(), ConfigError> {
        for pattern in self.device_rules.iter().flat_map(|rule| rule.path.iter().chain(&rule.model)) {
            glob::Pattern::new(pattern)
                .map_err(|error| ConfigError::Pattern { pattern: pattern.clone(), cause: error.msg })?;
        }
        let (disks, faults) = (self.devices.len(), self.device_faults.len());
        if !self.has_rules() && !(1..=usize::from(NODE_DISKS_MAX)).contains(&disks) {
            return Err(ConfigError::DiskCount { count: disks });
        }
        if let Some(count) = self.shards.map(NonZeroU8::get).filter(|count| *count > PARTS_MAX) {
            return Err(ConfigError::ShardCount { count });
        }
        if faults > 1 && faults != disks {
            return Err(ConfigError::FaultCount { faults, disks });
        }
        let mut seen = BTreeSet::new();
        match self.devices.iter().find(|path| !seen.insert(*path)) {
            Some(path) => Err(ConfigError::DiskTwice { path: path.clone() }),
            None => Ok(()),
        }
    }

    /// Whether rules select the devices. A path then says nothing about which disk is there.
    pub(crate) fn has_rules(&self) -> bool {
        !self.device_rules.is_empty()
    }

    /// The highest version of the protocol that the node speaks.
    pub(crate) fn protocol_version(&self) -> u16 {
        self.protocol_max.map_or(PROTOCOL_VERSION, |max| max.clamp(PROTOCOL_VERSION_MIN, PROTOCOL_VERSION))
    }

    /// The identifier in the node's certificate.
    pub(crate) fn node(&self) -> anyhow::Result<NodeId> {
        let (identity, _) = self.credentials()?;
        NodeId::from_bytes(identity.peer().id.to_be_bytes()).context("the certificate contains no node identifier")
    }

    /// The faults for the device with this index; `None`: none.
    pub fn device_fault(&self, index: usize) -> Option<&str> {
        let fault =
            if self.device_faults.len() == 1 { self.device_faults.first() } else { self.device_faults.get(index) };
        fault.map(String::as_str).filter(|fault| !fault.is_empty())
    }

    /// Where other nodes and the hosts that attach volumes reach this node.
    pub fn peer_address(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.listen.to_string())
    }

    /// Where clients reach the node's control API.
    pub fn api_address(&self) -> String {
        self.advertise_api.clone().unwrap_or_else(|| self.api.to_string())
    }

    /// The node's certificate and key, and the authorities it trusts. They are checked, so that an unusable certificate
    /// is reported at the start.
    ///
    /// # Errors
    /// A file that is missing or unreadable, or a certificate that is expired, another role's or another authority's.
    pub fn credentials(&self) -> Result<(Identity, Roots), PkiError> {
        let [roots, certificate, key] = self.credential_paths();
        let roots = Roots::load(&roots)?;
        let identity = Identity::load(&certificate, &key)?;
        identity.check(PeerRole::Node, &roots, SystemTime::now())?;
        Ok((identity, roots))
    }

    fn credential_paths(&self) -> [PathBuf; 3] {
        ["ca.pem".to_owned(), format!("{}.pem", self.name), format!("{}.key", self.name)]
            .map(|file| self.pki.join(file))
    }

    /// The present contents of the files, to detect that they were replaced; `None` for a file that cannot be read.
    pub(crate) fn credential_files(&self) -> [Option<Vec<u8>>; 3] {
        self.credential_paths().map(|path| std::fs::read(path).ok())
    }
}

/// A name, an IPv4 address or an IPv6 one in brackets, and a port.
fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let named = |host: &str| {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
        !host.is_empty() && host.bytes().all(fits)
    };
    let port = port.parse::<u16>().is_ok_and(|port| port > 0);
    port && address.len() <= ADDRESS_BYTES_MAX && (named(host) || address.parse::<SocketAddr>().is_ok())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn config() -> Config {
        Config {
            name: "node-1".into(),
            dir: "/d".into(),
            devices: vec!["/d/disk".into()],
            device_rules: Vec::new(),
            reserved_devices: None,
            disk_bytes: DISK_BYTES_MIN,
            shards: None,
            network_threads: None,
            listen: ([127, 0, 0, 1], 1).into(),
            api: ([127, 0, 0, 1], 2).into(),
            advertise: None,
            advertise_api: None,
            zone: None,
            device_classes: Vec::new(),
            disk_class: None,
            grow_to_bytes: None,
            replication_subnet: None,
            http: None,
            pki: "/pki".into(),
            join: None,
            sockets: None,
            scrub_every: Duration::from_secs(1),
            scan_every: Duration::from_secs(1),
            missing_after: Duration::from_secs(1),
            stalled_after: Duration::from_secs(600),
            protocol_max: None,
            trust_disk: false,
            device_faults: Vec::new(),
        }
    }

    #[test]
    fn each_disk_needs_its_own_device() {
        let with = |paths: &[&str], faults: &[&str]| {
            let devices = paths.iter().map(PathBuf::from).collect();
            Config { devices, device_faults: faults.iter().map(ToString::to_string).collect(), ..config() }
        };
        assert_eq!(with(&[], &[]).check(), Err(ConfigError::DiskCount { count: 0 }));
        let many: Vec<String> = (0..33).map(|number| format!("/dev/{number}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert_eq!(
            (with(&many, &[]).check(), with(&many[1..], &[]).check()),
            (Err(ConfigError::DiskCount { count: 33 }), Ok(()))
        );
        assert_eq!(with(&["/a", "/b", "/a"], &[]).check(), Err(ConfigError::DiskTwice { path: "/a".into() }));
        assert_eq!(with(&["/a"], &["hang", "hang"]).check(), Err(ConfigError::FaultCount { faults: 2, disks: 1 }));
        assert_eq!(
            Config { shards: NonZeroU8::new(17), ..config() }.check(),
            Err(ConfigError::ShardCount { count: 17 })
        );
        let one_of_two = with(&["/a", "/b"], &["", "hang"]);
        assert_eq!(
            (one_of_two.check(), one_of_two.device_fault(0), one_of_two.device_fault(1)),
            (Ok(()), None, Some("hang"))
        );
        assert_eq!(with(&["/a", "/b"], &["hang"]).device_fault(1), Some("hang"));
    }

    #[test]
    fn listen_addresses_are_advertised_unless_others_are_given() {
        let plain = config();
        assert_eq!((plain.peer_address(), plain.api_address()), ("127.0.0.1:1".into(), "127.0.0.1:2".into()));
        let any = Config { listen: ([0, 0, 0, 0], 7700).into(), ..config() };
        assert!(matches!(any.check(), Err(ConfigError::Unspecified { .. })));
        let named = Config { advertise: Some("a-0.nodes.ns.svc:7700".into()), ..any };
        assert_eq!((named.check(), named.peer_address()), (Ok(()), "a-0.nodes.ns.svc:7700".into()));
    }

    #[test]
    fn unusable_advertised_addresses_are_refused() {
        for good in ["a:1", "a-0.nodes.ns.svc:7700", "10.0.0.1:7700", "[2001:db8::1]:7700"] {
            assert_eq!(Config { advertise: Some(good.into()), ..config() }.check(), Ok(()), "{good}");
        }
        let long = format!("{}:7700", "a".repeat(300));
        for bad in ["", "a", "a:", ":1", "a:0", "a:70000", "a b:1", "http://a:1", "2001:db8::1:7700", &long] {
            let checked = Config { advertise_api: Some(bad.into()), ..config() }.check();
            assert!(matches!(checked, Err(ConfigError::Advertise { .. })), "{bad}");
        }
        for length in [0, 254] {
            let checked = Config { zone: Some("z".repeat(length)), ..config() }.check();
            assert_eq!(checked, Err(ConfigError::Zone { length }));
        }
    }
}
