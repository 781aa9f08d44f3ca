use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex};

use holdfast_wire_api::v1::EnrollResponse;
use holdfast_wire_api::v1::enrollment_server::{Enrollment, EnrollmentServer};
use holdfast_wire_transport::pki::{Authority, sign_request};
use holdfast_wire_transport::{PeerIdentity, enrollment};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const CLUSTER: &str = "main.storage";

fn around_now() -> Validity {
    let now = SystemTime::now();
    Validity { not_before: now - HOUR, not_after: now + HOUR }
}

fn authority() -> Authority {
    Authority::create("test", around_now()).unwrap()
}

/// An enrolment server that accepts the token `good` and signs certificates for `holder`.
struct Signer {
    authority: Authority,
    /// The authorities that its answers name as trusted, PEM.
    trusted_pem: String,
    holder: &'static str,
    calls: Arc<Mutex<Vec<String>>>,
}

#[tonic::async_trait]
impl Enrollment for Signer {
    async fn enroll(&self, request: Request<EnrollRequest>) -> Result<Response<EnrollResponse>, Status> {
        let request = request.into_inner();
        self.calls.lock().unwrap().push(request.csr_pem.clone());
        if request.token != "good" {
            return Err(Status::unauthenticated("a bad token"));
        }
        let role = PeerRole::NodeAgent;
        let certificate = sign_request(&self.authority, &request.csr_pem, role, 1, self.holder, around_now());
        let certificate_pem = certificate.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Response::new(EnrollResponse { certificate_pem, ca_pem: self.trusted_pem.clone(), zone: "zone-a".into() }))
    }
}

struct World {
    enrolment: Enrolment,
    calls: Arc<Mutex<Vec<String>>>,
    dir: TempDir,
}

/// Starts an enrolment server whose certificate has this role and that signs certificates for `holder`.
async fn world(role: PeerRole, holder: &'static str) -> World {
    world_of(authority(), None, role, holder).await
}

async fn world_of(authority: Authority, trusted_pem: Option<String>, role: PeerRole, holder: &'static str) -> World {
    let dir = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let roots = authority.certificate_pem().to_owned();
    let identity = authority.issue_server(PeerIdentity { role, id: 9 }, around_now()).unwrap();
    let tls = enrollment::server(&[(CLUSTER.to_owned(), identity)].into(), CLUSTER).unwrap();
    let calls = Arc::default();
    let signer = Signer {
        authority,
        trusted_pem: trusted_pem.unwrap_or_else(|| roots.clone()),
        holder,
        calls: Arc::clone(&calls),
    };
    tokio::spawn(async move {
        let (_keep, tls) = watch::channel(tls);
        let incoming = channel::incoming_to_enroll(listener, tls);
        Server::builder().add_service(EnrollmentServer::new(signer)).serve_with_incoming(incoming).await
    });
    let path = |name: &str| dir.path().join(name);
    fs::write(path("token"), "good\n").unwrap();
    fs::write(path("operator-ca.pem"), &roots).unwrap();
    let enrolment = Enrolment {
        address,
        cluster: None,
        token: path("token"),
        ca: path("operator-ca.pem"),
        pki: dir.path().to_owned(),
        bearer: Bearer::Agent { host: "host-1".into() },
    };
    World { enrolment, calls, dir }
}

fn text(world: &World, name: &str) -> String {
    fs::read_to_string(world.dir.path().join(name)).unwrap_or_default()
}

#[tokio::test]
async fn a_host_gets_a_certificate_for_its_own_key() {
    let world = world(PeerRole::Admin, "host-1").await;
    assert!(world.enrolment.current(SystemTime::now()).is_err());
    assert_eq!(zone(world.dir.path()), None);
    world.enrolment.enrol().await.unwrap();
    assert_eq!(zone(world.dir.path()).as_deref(), Some("zone-a"), "a pod cannot always read it from Kubernetes");
    world.enrolment.current(SystemTime::now()).unwrap();
    let key = text(&world, "agent-host-1.key");
    let mode = fs::metadata(world.dir.path().join("agent-host-1.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let certificate = text(&world, "agent-host-1.pem");
    world.enrolment.enrol().await.unwrap();
    assert!(Identity::from_pem(&text(&world, "agent-host-1.pem"), &key).is_err(), "a stolen key does not work again");
    fs::write(world.dir.path().join("agent-host-1.pem"), certificate).unwrap();
    world.enrolment.current(SystemTime::now()).expect("a crash between the two writes leaves a valid identity");
    assert!(world.calls.lock().unwrap().iter().all(|request| !request.contains("PRIVATE")));
}

#[tokio::test]
async fn a_valid_certificate_is_used_while_the_server_is_down() {
    let world = world(PeerRole::Admin, "host-1").await;
    world.enrolment.enrol().await.unwrap();
    let away = Enrolment { address: "127.0.0.1:1".into(), ..world.enrolment.clone() };
    assert!(away.enrol().await.is_err());
    away.current(SystemTime::now()).unwrap();
    assert!(away.current(SystemTime::now() + 2 * HOUR).is_err(), "the certificate has expired by then");
    // The start does not wait for the server.
    let begun = tokio::task::spawn_blocking(move || begin(away)).await.unwrap();
    assert_eq!(begun.unwrap(), Some(()));
}

#[tokio::test]
async fn certificates_of_a_former_cluster_of_the_same_name_are_invalid() {
    let former = world(PeerRole::Admin, "host-1").await;
    former.enrolment.enrol().await.unwrap();
    let anew = world(PeerRole::Admin, "host-1").await;
    let enrolment = Enrolment { pki: former.enrolment.pki.clone(), ..anew.enrolment.clone() };
    assert!(enrolment.current(SystemTime::now()).is_err());
    enrolment.enrol().await.unwrap();
    enrolment.current(SystemTime::now()).unwrap();
}

#[tokio::test]
async fn a_bad_answer_replaces_nothing() {
    let good = world(PeerRole::Admin, "host-1").await;
    good.enrolment.enrol().await.unwrap();
    let before = text(&good, "agent-host-1.pem");
    let elsewhere = Authority::create("other", around_now()).unwrap();
    let untrusted = world_of(authority(), Some(elsewhere.certificate_pem().to_owned()), PeerRole::Admin, "host-1");
    for (bad, why) in [
        (world(PeerRole::Admin, "host-2").await, "the certificate belongs to another host"),
        (world(PeerRole::Node, "host-1").await, "a storage node is not an enrolment server"),
        (untrusted.await, "the certificate was not issued by the authority in the answer"),
    ] {
        let enrolment = Enrolment { pki: good.enrolment.pki.clone(), ..bad.enrolment.clone() };
        assert!(enrolment.enrol().await.is_err(), "{why}");
        assert_eq!(text(&good, "agent-host-1.pem"), before, "{why}");
    }
    let stranger = Enrolment { ca: good.dir.path().join("strangers.pem"), ..good.enrolment.clone() };
    fs::write(&stranger.ca, elsewhere.certificate_pem()).unwrap();
    let calls_before = good.calls.lock().unwrap().len();
    assert!(stranger.enrol().await.is_err(), "the server has an untrusted authority");
    assert_eq!(good.calls.lock().unwrap().len(), calls_before, "no token was sent");
}

#[tokio::test]
async fn a_storage_cluster_is_selected_by_its_name() {
    let world = world(PeerRole::Admin, "host-1").await;
    let named = |name: &str| Enrolment { cluster: Some(name.to_owned()), ..world.enrolment.clone() };
    named(CLUSTER).enrol().await.unwrap();
    assert!(named("other.storage").enrol().await.is_err(), "no authority exists for that name");
}

#[tokio::test]
async fn announced_authorities_are_trusted_before_they_sign() {
    let world = world(PeerRole::Admin, "host-1").await;
    world.enrolment.enrol().await.unwrap();
    let now = text(&world, "ca.pem");
    let next = authority().certificate_pem().to_owned();
    fs::write(&world.enrolment.ca, format!("{now}{next}")).unwrap();
    world.enrolment.follow_authorities().unwrap();
    assert_eq!(text(&world, "ca.pem"), format!("{now}{next}"));
    fs::write(&world.enrolment.ca, &next).unwrap();
    world.enrolment.follow_authorities().unwrap();
    assert_eq!(text(&world, "ca.pem"), format!("{now}{next}"), "the installed certificate would be refused");
}

#[tokio::test]
async fn a_refused_token_is_read_again() {
    let world = world(PeerRole::Admin, "host-1").await;
    fs::write(&world.enrolment.token, "old").unwrap();
    let error = world.enrolment.enrol().await.unwrap_err();
    assert!(error.to_string().contains("a bad token"), "{error:#}");
    fs::write(&world.enrolment.token, "good").unwrap();
    world.enrolment.enrol().await.unwrap();
}

#[test]
fn a_third_of_the_lifetime_is_left_for_the_renewal() {
    let at = |hours: u32| SystemTime::UNIX_EPOCH + HOUR * hours;
    assert_eq!(renewal(Validity { not_before: at(10), not_after: at(40) }), at(30));
    let backwards = Validity { not_before: at(40), not_after: at(10) };
    assert_eq!(renewal(backwards), at(40));
}
