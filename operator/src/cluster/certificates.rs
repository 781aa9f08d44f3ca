//! The certificates of a StorageCluster: decides which are needed and which are renewed now, and issues them.
//!
//! Pure except for the random numbers of keys and identifiers; other modules read and write the Secrets. Invariants:
//! 1. A member keeps its identifier for life, because its disk was formatted for it. A renewal never generates a new
//!    one.
//! 2. A valid certificate is not replaced before two thirds of its lifetime are over.
//! 3. A certificate that has expired, or that the authority did not sign, is replaced immediately.
//!
//! Processes reload the files themselves, so a renewal restarts nothing.

pub mod authority;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use holdfast_types::id::NodeId;
use holdfast_wire_transport::pki::{Authority, Identity, PkiError, Roots, Validity};
use holdfast_wire_transport::{PeerIdentity, PeerRole};

/// Clocks of hosts differ, so a certificate becomes valid a little before it is issued.
pub const BACKDATED: Duration = Duration::from_secs(300);
pub const DAY: Duration = Duration::from_secs(86_400);

/// Contents of a Secret or ConfigMap, as text.
pub type Files = BTreeMap<String, String>;

/// Names of the files of one process.
pub const CA_FILE: &str = "ca.pem";
const KEY_SUFFIX: &str = ".key";
/// Suffix of the file with the identifier of a storage node, as text.
const ID_SUFFIX: &str = ".id";

/// Current contents of the Secrets; empty if a Secret does not exist.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    pub authority: Files,
    pub nodes: Files,
    pub csi_controller: Files,
}

/// Desired contents of the Secrets.
pub struct Issued {
    pub nodes: Files,
    pub csi_controller: Files,
    /// Certificates of all authorities that the processes trust, PEM.
    pub ca_pem: String,
    /// Identifier of each member.
    pub node_ids: BTreeMap<String, NodeId>,
    /// The processes whose certificates were issued now, for the log.
    pub renewed: Vec<String>,
}

/// Credentials with which the operator connects to storage nodes.
pub struct Access {
    /// The operator's own certificate. It is never stored.
    pub admin: Identity,
    pub roots: Roots,
    pub ca_pem: String,
}

#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error(
        "the Secret of the certificate authority has no {file}: restore it from a backup, or delete it to create a \
         new authority"
    )]
    NoAuthority { file: &'static str },
    #[error("the certificate authority in the Secret is invalid: {0}")]
    Authority(#[source] PkiError),
    #[error("cannot issue a certificate: {0}")]
    Issue(#[source] PkiError),
    #[error("cannot generate random numbers: {0}")]
    Random(getrandom::Error),
}

/// Returns the operator's own certificate. `previous`: the one that it uses now.
///
/// # Errors
/// The authority is incomplete, or there are no random numbers.
pub fn access(
    authority_files: &Files,
    previous: Option<Identity>,
    life_days: u32,
    now: SystemTime,
) -> Result<Access, CertificateError> {
    let authority = authority::signer(authority_files)?;
    let ca_pem = authority::bundle(authority_files);
    let roots = Roots::from_pem(&ca_pem).map_err(CertificateError::Authority)?;
    let signer = Roots::from_pem(authority.certificate_pem()).map_err(CertificateError::Authority)?;
    let issuer = Issuer { authority: &authority, signer: &signer, days: life_days, now };
    let admin = issuer.keep_or_issue(previous, PeerRole::Admin, mint()?, "the operator", &mut Vec::new())?;
    Ok(Access { admin, roots, ca_pem })
}

/// Issues certificates that are missing, expired or due for renewal. `ids`: the identifier of every storage node.
/// `with_key`: storage nodes whose certificate and key are created here; the others enroll.
///
/// If somebody replaced the authority, the new one signs only the operator's certificate.
///
/// # Errors
/// The authority is incomplete, or there are no random numbers.
pub fn issue(
    stored: &Stored,
    ids: &BTreeMap<String, NodeId>,
    with_key: &BTreeSet<String>,
    life_days: u32,
    now: SystemTime,
) -> Result<Issued, CertificateError> {
    let authority = authority::signer(&stored.authority)?;
    let ca_pem = authority::bundle(&stored.authority);
    let signer = Roots::from_pem(authority.certificate_pem()).map_err(CertificateError::Authority)?;
    let issuer = Issuer { authority: &authority, signer: &signer, days: life_days, now };
    let mut renewed = Vec::new();
    if let Some(trusted) = stored.nodes.get(CA_FILE).filter(|trusted| !trusted.contains(authority.certificate_pem())) {
        // The storage nodes do not trust this authority, since it was never announced to them. They keep their
        // certificates, so that they refuse only the operator.
        return Ok(Issued {
            nodes: stored.nodes.clone(),
            csi_controller: stored.csi_controller.clone(),
            ca_pem: trusted.clone(),
            node_ids: stored_ids(&stored.nodes),
            renewed,
        });
    }

    let mut nodes = Files::from([(CA_FILE.to_owned(), ca_pem.clone())]);
    for (member, id) in ids {
        nodes.insert(format!("{member}{ID_SUFFIX}"), id.to_string());
        if !with_key.contains(member) {
            continue;
        }
        let certificate = format!("{member}.pem");
        let key = format!("{member}{KEY_SUFFIX}");
        let known = read(&stored.nodes, &certificate, &key).filter(|identity| node_id(identity) == Some(*id));
        let identity = issuer.keep_or_issue(known, PeerRole::Node, *id, member, &mut renewed)?;
        nodes.insert(certificate, identity.certificate_pem().to_owned());
        nodes.insert(key, identity.key_pem().to_owned());
    }

    let controller = read(&stored.csi_controller, "tls.pem", "tls.key");
    let controller = issuer.keep_or_issue(controller, PeerRole::Admin, mint()?, "the CSI controller", &mut renewed)?;
    let csi_controller = Files::from([
        (CA_FILE.to_owned(), ca_pem.clone()),
        ("tls.pem".to_owned(), controller.certificate_pem().to_owned()),
        ("tls.key".to_owned(), controller.key_pem().to_owned()),
    ]);
    Ok(Issued { nodes, csi_controller, ca_pem, node_ids: ids.clone(), renewed })
}

/// Returns the files of a mover: its own certificate, one with which it may write to volumes that are attached to
/// `holder`, and one for those that mirrors give to it. `stored`: its present files.
///
/// # Errors
/// The authority is incomplete, or there are no random numbers.
pub fn of_mover(
    authority_files: &Files,
    stored: &Files,
    holder: &str,
    life_days: u32,
    now: SystemTime,
) -> Result<Files, CertificateError> {
    let authority = authority::signer(authority_files)?;
    let signer = Roots::from_pem(authority.certificate_pem()).map_err(CertificateError::Authority)?;
    let issuer = Issuer { authority: &authority, signer: &signer, days: life_days, now };
    let own =
        issuer.keep_or_issue(read(stored, "tls.pem", "tls.key"), PeerRole::Mover, mint()?, holder, &mut Vec::new())?;
    let is_good =
        |agent: &Identity| agent.check(PeerRole::NodeAgent, &signer, now).is_ok() && !is_due(agent.validity(), now);
    let agent_of = |holder, [certificate, key]: [&str; 2]| match read(stored, certificate, key).filter(is_good) {
        Some(agent) => Ok(agent),
        None => authority
            .issue_node_agent(mint()?.as_u128(), holder, validity(now, life_days))
            .map_err(CertificateError::Issue),
    };
    let agent = agent_of(holder, ["agent.pem", "agent.key"])?;
    let mirror = agent_of(holdfast_backup_mirror::WRITER, ["mirror.pem", "mirror.key"])?;
    let files = [
        (CA_FILE, authority::bundle(authority_files)),
        ("tls.pem", own.certificate_pem().to_owned()),
        ("tls.key", own.key_pem().to_owned()),
        ("agent.pem", agent.certificate_pem().to_owned()),
        ("agent.key", agent.key_pem().to_owned()),
        ("mirror.pem", mirror.certificate_pem().to_owned()),
        ("mirror.key", mirror.key_pem().to_owned()),
    ];
    Ok(files.map(|(name, text)| (name.to_owned(), text)).into())
}

/// Returns the files of the servers of a pool. `stored`: their present files. `trusted_pem`: the authorities that the storage
/// nodes trust.
///
/// # Errors
/// The authority is incomplete, or there are no random numbers.
pub fn of_pool(
    pool: &str,
    authority_files: &Files,
    stored: &Files,
    trusted_pem: &str,
    life_days: u32,
    now: SystemTime,
) -> Result<Files, CertificateError> {
    let authority = authority::signer(authority_files)?;
    if !trusted_pem.contains(authority.certificate_pem()) {
        return Ok(stored.clone());
    }
    let signer = Roots::from_pem(authority.certificate_pem()).map_err(CertificateError::Authority)?;
    let [certificate, key] = ["pem", "key"].map(|suffix| format!("agent-{pool}.{suffix}"));
    let is_good = |own: &Identity| own.check(PeerRole::Service, &signer, now).is_ok() && !is_due(own.validity(), now);
    let own = match read(stored, &certificate, &key).filter(is_good) {
        Some(own) => own,
        None => {
            authority.issue_service(random_id()?, pool, validity(now, life_days)).map_err(CertificateError::Issue)?
        }
    };
    let files = [(CA_FILE.to_owned(), trusted_pem), (certificate, own.certificate_pem()), (key, own.key_pem())];
    Ok(files.map(|(name, text)| (name, text.to_owned())).into())
}

struct Issuer<'a> {
    authority: &'a Authority,
    /// Trusts only `authority`: certificates that another one signed are replaced.
    signer: &'a Roots,
    days: u32,
    now: SystemTime,
}

impl Issuer<'_> {
    /// Keeps the stored certificate, or issues a new one. `fresh`: the identifier to use if no certificate with this
    /// role can be read.
    fn keep_or_issue(
        &self,
        stored: Option<Identity>,
        role: PeerRole,
        fresh: NodeId,
        whose: &str,
        renewed: &mut Vec<String>,
    ) -> Result<Identity, CertificateError> {
        let mut id = fresh.as_u128();
        if let Some(stored) = stored {
            if stored.check(role, self.signer, self.now).is_ok() && !is_due(stored.validity(), self.now) {
                return Ok(stored);
            }
            if stored.peer().role == role {
                id = stored.peer().id;
            }
        }
        renewed.push(whose.to_owned());
        let peer = PeerIdentity { role, id };
        self.authority.issue(peer, validity(self.now, self.days)).map_err(CertificateError::Issue)
    }
}

/// Validity of a certificate that is issued now.
pub fn validity(now: SystemTime, days: u32) -> Validity {
    Validity { not_before: now - BACKDATED, not_after: now + DAY * days }
}

/// Whether two thirds of the lifetime are over.
fn is_due(validity: Validity, now: SystemTime) -> bool {
    let life = validity.not_after.duration_since(validity.not_before).unwrap_or_default();
    now >= validity.not_before + life * 2 / 3
}

/// The identifiers of the members according to their Secret.
pub fn stored_ids(nodes: &Files) -> BTreeMap<String, NodeId> {
    let of_key = |member: &str| node_id(&read(nodes, &format!("{member}.pem"), &format!("{member}{KEY_SUFFIX}"))?);
    let members = nodes.keys().filter_map(|file| file.strip_suffix(KEY_SUFFIX));
    let with_key = members.filter_map(|member| Some((member.to_owned(), of_key(member)?)));
    let named = nodes.iter().filter_map(|(file, id)| {
        let member = file.strip_suffix(ID_SUFFIX)?;
        Some((member.to_owned(), id.trim().parse().ok()?))
    });
    with_key.chain(named).collect()
}

pub fn has_key(nodes: &Files, member: &str) -> bool {
    nodes.contains_key(&format!("{member}{KEY_SUFFIX}"))
}

fn node_id(identity: &Identity) -> Option<NodeId> {
    let peer = identity.peer();
    (peer.role == PeerRole::Node).then(|| NodeId::from_bytes(peer.id.to_be_bytes())).flatten()
}

fn read(files: &Files, certificate: &str, key: &str) -> Option<Identity> {
    Identity::from_pem(files.get(certificate)?, files.get(key)?).ok()
}

/// Generates a random identifier, which was never used before.
pub fn mint() -> Result<NodeId, CertificateError> {
    loop {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(CertificateError::Random)?;
        if let Some(id) = NodeId::from_bytes(bytes) {
            return Ok(id);
        }
    }
}

/// A random identifier in the form that certificates use.
pub fn random_id() -> Result<u128, CertificateError> {
    mint().map(NodeId::as_u128)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(1_800_000_000);

    fn at(days: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + START + Duration::from_secs(days * 86_400)
    }

    fn ids(count: u8) -> BTreeMap<String, NodeId> {
        (0..count).map(|i| (format!("main-main-{i}"), NodeId::from_bytes([i + 1; 16]).unwrap())).collect()
    }

    fn all() -> BTreeSet<String> {
        ids(9).into_keys().collect()
    }

    fn first() -> Stored {
        let mut stored = Stored { authority: authority::create("holdfast", at(0)).unwrap(), ..Stored::default() };
        let issued = issue(&stored, &ids(3), &all(), 90, at(0)).unwrap();
        assert_eq!(issued.renewed.len(), 4);
        stored.nodes = issued.nodes;
        stored.csi_controller = issued.csi_controller;
        stored
    }

    #[test]
    fn a_valid_certificate_is_kept_for_two_thirds_of_its_lifetime() {
        let stored = first();
        let kept = issue(&stored, &ids(3), &all(), 90, at(59)).unwrap();
        assert_eq!(kept.renewed, Vec::<String>::new());
        assert_eq!((&kept.nodes, &kept.csi_controller), (&stored.nodes, &stored.csi_controller));
        let renewed = issue(&stored, &ids(3), &all(), 90, at(61)).unwrap();
        assert_eq!(renewed.renewed.len(), 4);
        assert_eq!(stored_ids(&renewed.nodes), ids(3), "a renewal keeps the identifier");
        let member = Identity::from_pem(&renewed.nodes["main-main-1.pem"], &renewed.nodes["main-main-1.key"]).unwrap();
        member.check(PeerRole::Node, &Roots::from_pem(&renewed.ca_pem).unwrap(), at(140)).unwrap();

        let own = access(&stored.authority, None, 90, at(0)).unwrap().admin;
        let on = |day| access(&stored.authority, Some(own.clone()), 90, at(day)).unwrap().admin;
        assert_eq!(on(59).certificate_pem(), own.certificate_pem());
        assert_ne!(on(61).certificate_pem(), own.certificate_pem());
    }

    #[test]
    fn a_new_member_and_a_new_identifier_get_a_new_certificate() {
        let stored = first();
        assert_eq!(issue(&stored, &ids(4), &all(), 90, at(1)).unwrap().renewed, ["main-main-3"]);
        let mut other = ids(3);
        other.insert("main-main-2".to_owned(), NodeId::from_bytes([9; 16]).unwrap());
        let issued = issue(&stored, &other, &all(), 90, at(1)).unwrap();
        assert_eq!(issued.renewed, ["main-main-2"]);
        assert_eq!(stored_ids(&issued.nodes), other);
    }

    #[test]
    fn a_node_that_enrolls_has_an_identifier_but_no_key_in_the_secret() {
        let mut stored = first();
        stored.nodes = issue(&stored, &ids(3), &BTreeSet::from(["main-main-1".to_owned()]), 90, at(1)).unwrap().nodes;
        let with_key = |member: &&str| has_key(&stored.nodes, member);
        assert_eq!(["main-main-0", "main-main-1", "main-main-2"].iter().filter(|m| with_key(m)).count(), 1);
        assert_eq!(stored_ids(&stored.nodes), ids(3));
    }

    #[test]
    fn an_authority_that_was_not_announced_does_not_affect_storage_nodes() {
        let mut stored = first();
        let trusted = stored.nodes[CA_FILE].clone();
        stored.authority = authority::create("holdfast", at(1)).unwrap();
        let kept = issue(&stored, &ids(3), &all(), 90, at(1)).unwrap();
        assert_eq!(kept.renewed, Vec::<String>::new());
        assert_eq!((&kept.nodes, &kept.csi_controller), (&stored.nodes, &stored.csi_controller));
        assert_eq!((&kept.node_ids, &kept.ca_pem), (&ids(3), &trusted));
    }

    #[test]
    fn an_incomplete_authority_is_an_error_and_is_not_replaced() {
        let mut stored = first();
        stored.authority.remove("ca.key");
        assert!(matches!(
            issue(&stored, &ids(1), &all(), 90, at(0)),
            Err(CertificateError::NoAuthority { file: "ca.key" })
        ));
    }
}
