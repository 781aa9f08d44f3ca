use std::assert_matches;
use std::os::unix::fs::PermissionsExt as _;

use super::*;

fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

const VALID: (u64, u64) = (1_000_000_000, 2_000_000_000);

fn valid() -> Validity {
    Validity { not_before: at(VALID.0), not_after: at(VALID.1) }
}

fn authority() -> Authority {
    Authority::create("test", valid()).expect("an authority")
}

fn roots(authority: &Authority) -> Roots {
    Roots::from_pem(authority.certificate_pem()).expect("roots")
}

fn peer(role: PeerRole) -> PeerIdentity {
    PeerIdentity { role, id: 0xabc }
}

#[test]
fn certificates_have_the_requested_identity_and_validity() {
    let authority = authority();
    for role in [PeerRole::Node, PeerRole::Agent, PeerRole::Admin] {
        let identity = authority.issue(peer(role), valid()).expect("issued");
        assert_eq!(identity.peer(), peer(role));
        assert_eq!(identity.validity(), valid());
        identity.check(role, &roots(&authority), at(VALID.0)).expect("valid from its first second");
        identity.check(role, &roots(&authority), at(VALID.1)).expect("valid to its last second");
    }
}

#[test]
fn only_a_node_agent_has_a_holder() {
    let authority = authority();
    let agent = authority.issue_node_agent(5, "worker-01", valid()).expect("issued");
    let expected = PeerIdentity { role: PeerRole::NodeAgent, id: 5 };
    assert_eq!(*agent.bearer(), Bearer { peer: expected, holder: Some("worker-01".into()) });
    agent.check(PeerRole::NodeAgent, &roots(&authority), at(VALID.0)).expect("valid");
    assert_eq!(authority.issue(peer(PeerRole::Agent), valid()).expect("issued").bearer().holder, None);
    for name in [String::new(), "m".repeat(254)] {
        assert_matches!(authority.issue_node_agent(5, &name, valid()), Err(PkiError::NoHolder), "{name}");
    }
}

#[test]
fn only_the_key_of_a_signing_request_is_used() {
    let authority = authority();
    let key = generate_key().expect("a key");
    let request = request(&key).expect("a request");
    let sign = |request: &str| sign_request(&authority, request, PeerRole::NodeAgent, 7, "worker-01", valid());
    let certificate = sign(&request).expect("signed");
    let identity = Identity::from_pem(&certificate, &key).expect("of this key");
    assert_eq!(identity.bearer().holder.as_deref(), Some("worker-01"));
    assert_eq!((identity.peer().role, identity.peer().id), (PeerRole::NodeAgent, 7));
    identity.check(PeerRole::NodeAgent, &roots(&authority), at(VALID.0)).expect("valid");

    // The signer ignores everything else in the request.
    let pair = KeyPair::from_pem(&key).expect("a key");
    let mut greedy = params("admin", valid());
    greedy.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let admin = peer(PeerRole::Admin).uri().try_into().expect("ascii");
    greedy.subject_alt_names = vec![SanType::URI(admin)];
    let greedy = greedy.serialize_request(&pair).expect("a request").pem().expect("text");
    let certificate = sign(&greedy).expect("signed");
    let identity = Identity::from_pem(&certificate, &key).expect("of this key");
    assert_eq!(identity.peer().role, PeerRole::NodeAgent);
    let parsed = parse(&identity.chain()[0]).expect("a certificate");
    assert!(!parsed.is_ca());
}

#[test]
fn invalid_signing_requests_are_refused() {
    let authority = authority();
    let sign = |request: &str| sign_request(&authority, request, PeerRole::NodeAgent, 7, "worker-01", valid());
    let good = request(&generate_key().expect("a key")).expect("a request");
    let other = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("a key");
    let other = CertificateParams::default().serialize_request(&other).expect("a request").pem().expect("text");
    // Changes one digit of the signature, which is at the end.
    let at = good.rfind("-----END").expect("PEM") - 12;
    let mut forged = good.clone();
    let digit = if &good[at..=at] == "A" { "B" } else { "A" };
    forged.replace_range(at..=at, digit);
    for bad in ["", "request", &good[..good.len() / 2], &other, &forged, &" ".repeat(20_000)] {
        assert_matches!(sign(bad), Err(PkiError::Request { .. }), "{bad}");
    }
}

#[test]
fn the_check_finds_what_peers_would_refuse() {
    let authority = authority();
    let identity = authority.issue(peer(PeerRole::Agent), valid()).expect("issued");
    let check = |role, roots: &Roots, seconds| identity.check(role, roots, at(seconds));
    let refused = |result: Result<(), PkiError>| match result {
        Err(PkiError::Refused(refusal)) => refusal,
        other => panic!("a refusal was expected: {other:?}"),
    };
    let ours = roots(&authority);
    assert_eq!(refused(check(PeerRole::Agent, &ours, VALID.1 + 1)), CertificateRefusal::Expired);
    assert_eq!(refused(check(PeerRole::Agent, &ours, VALID.0 - 1)), CertificateRefusal::NotYetValid);
    let others = Authority::create("other", valid()).expect("an authority");
    assert_eq!(refused(check(PeerRole::Agent, &roots(&others), VALID.0)), CertificateRefusal::UnknownAuthority);
    assert_matches!(
        check(PeerRole::Node, &ours, VALID.0),
        Err(PkiError::WrongRole { expected: PeerRole::Node, found: PeerRole::Agent })
    );
}

#[test]
fn saved_files_load_and_keys_are_private() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name);
    let authority = authority();
    authority.save(&path("ca.pem"), &path("ca.key")).expect("saved");
    let loaded = Authority::load(&path("ca.pem"), &path("ca.key")).expect("loaded");
    let identity = loaded.issue(peer(PeerRole::Node), valid()).expect("issued");
    // A key that every user could read before is private after it was replaced.
    fs::write(path("node.key"), "old").expect("written");
    fs::set_permissions(path("node.key"), fs::Permissions::from_mode(0o644)).expect("set");
    identity.save(&path("node.pem"), &path("node.key")).expect("saved");
    for key in ["ca.key", "node.key"] {
        let mode = fs::metadata(path(key)).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{key}");
    }
    let again = Identity::load(&path("node.pem"), &path("node.key")).expect("loaded");
    assert_eq!(again.peer(), peer(PeerRole::Node));
    let trusted = Roots::load(&path("ca.pem")).expect("loaded");
    again.check(PeerRole::Node, &trusted, at(VALID.0)).expect("the first authority's roots trust it");
    let mut names: Vec<_> = fs::read_dir(directory.path())
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name().into_string().expect("a name"))
        .collect();
    names.sort();
    assert_eq!(names, ["ca.key", "ca.pem", "node.key", "node.pem"]);
}

#[test]
fn mismatched_files_are_refused_with_a_reason() {
    let authority = authority();
    let one = authority.issue(peer(PeerRole::Node), valid()).expect("issued");
    let other = authority.issue(peer(PeerRole::Node), valid()).expect("issued");
    let from = |certificate: &str, key: &str| Identity::from_pem(certificate, key).expect_err("must be refused");
    assert_matches!(from(&one.certificate_pem, &other.key_pem), PkiError::KeyMismatch);
    assert_matches!(from("", &one.key_pem), PkiError::Pem { .. });
    assert_matches!(from(&one.certificate_pem, "no key"), PkiError::Pem { .. });
    assert_matches!(from(authority.certificate_pem(), &authority.key_pem), PkiError::NoIdentity);
    let garbled = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    assert_matches!(from(garbled, &one.key_pem), PkiError::Malformed { .. });
    assert_matches!(Roots::from_pem("nothing"), Err(PkiError::NoRoots));
    let swapped = Authority::from_pem(authority.certificate_pem(), &one.key_pem);
    assert_matches!(swapped.err(), Some(PkiError::KeyMismatch));
    assert_matches!(Roots::load(Path::new("/nonexistent/ca.pem")), Err(PkiError::File { .. }));
}

#[test]
fn a_certificate_names_one_identity_only() {
    let key = new_key().expect("a key");
    let with = |uris: &[&str]| {
        let mut params = CertificateParams::default();
        params.subject_alt_names = uris.iter().map(|uri| SanType::URI((*uri).try_into().expect("ASCII"))).collect();
        identity_of(params.self_signed(&key).expect("signed").der())
    };
    let good = "holdfast://node/00000000-0000-0000-0000-000000000abc";
    assert_eq!(with(&["https://example.com/", good]).expect("one identity"), peer(PeerRole::Node));
    assert_matches!(with(&[good, good]), Err(PkiError::SeveralIdentities));
    assert!(matches!(with(&["https://example.com/"]), Err(PkiError::NoIdentity)));
    assert!(matches!(with(&["holdfast://node/1"]), Err(PkiError::Identity(_))));
}
