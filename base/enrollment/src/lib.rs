//! How an agent or a storage node in a pod gets its certificate: it sends a request to the operator, with a token that
//! proves its identity, and renews the certificate when two thirds of its lifetime are over.
//!
//! Each certificate has a new private key, which never leaves the host. A new certificate is installed only after a check that
//! it matches this key, this bearer and the authorities that came with it. Agent and storage node read replaced files
//! without a restart.
//!
//! While the operator does not answer, a certificate that is still valid stays in use. New trusted authorities are
//! installed as soon as the pod receives them, long before the first of them signs a certificate.

#![forbid(unsafe_code)]

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use holdfast_daemon_process::signals;
use holdfast_wire_api::channel;
use holdfast_wire_api::v1::EnrollRequest;
use holdfast_wire_api::v1::enrollment_client::EnrollmentClient;
use holdfast_wire_transport::PeerRole;
use holdfast_wire_transport::pki::{self, Identity, Roots, Validity};

/// Timeout for the connection, and again for the call.
const CALL_WITHIN: Duration = Duration::from_secs(10);
/// Pause after a failed attempt. It doubles with each failure, up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Maximum length of a token. That of a service account has about a thousand bytes.
const TOKEN_BYTES_MAX: u64 = 64 << 10;
/// Interval at which the certificate is checked even if no renewal is due: the clock may have been set, or the
/// authority replaced.
const CHECK_EVERY: Duration = Duration::from_secs(10);

/// The file with the failure domain of this host, in the directory of the certificates.
const ZONE_FILE: &str = "zone";

/// The process that the certificate is for.
#[derive(Clone, Debug)]
pub enum Bearer {
    Agent { host: String },
    StorageNode { name: String },
}

impl Bearer {
    /// The path of the certificate (`pem`) or the key (`key`).
    pub fn file(&self, pki: &Path, suffix: &str) -> PathBuf {
        pki.join(match self {
            Bearer::Agent { host } => format!("agent-{host}.{suffix}"),
            Bearer::StorageNode { name } => format!("{name}.{suffix}"),
        })
    }

    /// Checks that the identity is valid now and belongs to this bearer.
    fn check(&self, identity: &Identity, roots: &Roots, now: SystemTime) -> Result<()> {
        match self {
            Bearer::Agent { host } => {
                identity.check(PeerRole::NodeAgent, roots, now)?;
                let certified = identity.bearer().holder.as_deref().unwrap_or_default();
                ensure!(certified == host, "the certificate belongs to host {certified}, but this is host {host}");
            }
            // The storage node itself checks whether its disk was formatted for the node in the certificate.
            Bearer::StorageNode { .. } => identity.check(PeerRole::Node, roots, now)?,
        }
        Ok(())
    }
}

/// Where to enrol, and for which process.
#[derive(Clone, Debug)]
pub struct Enrolment {
    /// `host:port`. A host name is resolved at each attempt.
    pub address: String,
    /// Server name (SNI) that selects the storage cluster; `None` selects the operator's default.
    pub cluster: Option<String>,
    /// File with the token. It is read at each attempt, because Kubernetes replaces it while the process runs.
    pub token: PathBuf,
    /// File with the CA certificates to trust for the enrolment server, and for the authority of the cluster. It is
    /// read again at each attempt and each check.
    pub ca: PathBuf,
    /// Directory for the certificate, the key and the trusted authorities.
    pub pki: PathBuf,
    pub bearer: Bearer,
}

/// The failure domain of this host, as the enrolment server reported it last.
pub fn zone(pki: &Path) -> Option<String> {
    fs::read_to_string(pki.join(ZONE_FILE)).ok().filter(|zone| !zone.is_empty())
}

/// Waits for the first certificate if there is no valid one, then renews it in the background for the life of the
/// process. Returns `None` if SIGTERM or SIGINT arrives before the first certificate.
///
/// # Errors
/// Errors that no retry can solve: the directory cannot be created, or no thread started.
pub fn begin(enrolment: Enrolment) -> Result<Option<()>> {
    fs::create_dir_all(&enrolment.pki).with_context(|| format!("create {}", enrolment.pki.display()))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    if enrolment.current(SystemTime::now()).is_err() {
        tracing::info!(address = enrolment.address, "no valid certificate: enrolling");
        let enrolled = runtime.block_on(async {
            let terminated = signals::termination()?;
            tokio::select! {
                () = enrolment.until_enrolled() => anyhow::Ok(true),
                () = terminated => Ok(false),
            }
        })?;
        if !enrolled {
            return Ok(None);
        }
    } else if enrolment.lacks_zone() {
        // The certificate is from a version that did not ask for the zone. This happens once, and the storage node
        // starts without a zone if the server does not answer.
        let enrolled = runtime.block_on(async { tokio::time::timeout(CALL_WITHIN, enrolment.enrol()).await });
        if !matches!(enrolled, Ok(Ok(_))) {
            tracing::warn!(
                "the enrolment server does not report the zone of this host: asking again at the next start"
            );
        }
    }
    std::thread::Builder::new()
        .name("enrolment".into())
        .spawn(move || runtime.block_on(enrolment.keep()))
        .context("start a thread")?;
    Ok(Some(()))
}

impl Enrolment {
    fn lacks_zone(&self) -> bool {
        matches!(self.bearer, Bearer::StorageNode { .. }) && !self.pki.join(ZONE_FILE).exists()
    }

    async fn keep(&self) {
        loop {
            if let Err(error) = self.follow_authorities() {
                tracing::warn!("failed to install the trusted authorities: {error:#}");
            }
            let now = SystemTime::now();
            let wait = match self.current(now) {
                Ok(validity) => renewal(validity).duration_since(now).unwrap_or_default(),
                Err(_) => Duration::ZERO,
            };
            if wait > Duration::ZERO {
                tokio::time::sleep(wait.min(CHECK_EVERY)).await;
                continue;
            }
            self.until_enrolled().await;
            // The pause prevents a busy loop if the new certificate is due for renewal immediately.
            tokio::time::sleep(RETRY_MAX).await;
        }
    }

    async fn until_enrolled(&self) {
        let mut pause = RETRY_MIN;
        loop {
            match self.enrol().await {
                Ok(validity) => {
                    let until = validity.not_after.duration_since(SystemTime::now()).unwrap_or_default();
                    tracing::info!(valid_seconds = until.as_secs(), "enrolled");
                    return;
                }
                Err(error) => tracing::warn!("enrolment failed, trying again: {error:#}"),
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    /// Installs the trusted authorities that the pod received, unless the current certificate would not be valid under
    /// them.
    fn follow_authorities(&self) -> Result<()> {
        let received = pki::read(&self.ca)?;
        let installed_path = self.pki.join("ca.pem");
        if pki::read(&installed_path).is_ok_and(|installed| installed == received) {
            return Ok(());
        }
        let identity = Identity::load(&self.file("pem"), &self.file("key"))?;
        if self.bearer.check(&identity, &Roots::from_pem(&received)?, SystemTime::now()).is_ok() {
            pki::write(&installed_path, &received, 0o644)?;
        }
        Ok(())
    }

    /// Returns the validity of the installed certificate, or an error if it is not valid now.
    fn current(&self, now: SystemTime) -> Result<Validity> {
        let identity = Identity::load(&self.file("pem"), &self.file("key"))?;
        self.bearer.check(&identity, &Roots::load(&self.pki.join("ca.pem"))?, now)?;
        // After a cluster was deleted and created again under the same name, this host still has files of the old
        // authority. The certificate must be valid under the new one.
        self.bearer.check(&identity, &Roots::load(&self.ca)?, now)?;
        Ok(identity.validity())
    }

    async fn enrol(&self) -> Result<Validity> {
        // A certificate is public, so a stolen key would be valid again with the next one.
        let key = pki::generate_key()?;
        let token = self.token()?;
        let roots = Roots::load(&self.ca)?;
        let channel = channel::connect_to_enroll(&self.address, self.cluster.as_deref(), &roots, CALL_WITHIN).await?;
        let request = EnrollRequest { csr_pem: pki::request(&key)?, token };
        let answer = EnrollmentClient::new(channel).enroll(request).await;
        let answer = answer.map_err(|status| anyhow::anyhow!("refused: {}", status.message()))?.into_inner();
        let identity = Identity::from_pem(&answer.certificate_pem, &key).context("the certificate in the answer")?;
        self.bearer
            .check(
                &identity,
                &Roots::from_pem(&answer.ca_pem).context("the authorities in the answer")?,
                SystemTime::now(),
            )
            .context("the certificate in the answer")?;
        // Between the two writes, the old certificate may have an authority that is no longer trusted. A process that
        // reads both files then rejects them, and reads them again later.
        pki::write(&self.pki.join("ca.pem"), &answer.ca_pem, 0o644)?;
        pki::write(&self.file("key"), &format!("{key}{}", answer.certificate_pem), 0o600)?;
        pki::write(&self.file("pem"), &answer.certificate_pem, 0o644)?;
        pki::write(&self.pki.join(ZONE_FILE), &answer.zone, 0o644)?;
        Ok(identity.validity())
    }

    fn token(&self) -> Result<String> {
        let shown = || self.token.display().to_string();
        let length = fs::metadata(&self.token).with_context(shown)?.len();
        ensure!(length <= TOKEN_BYTES_MAX, "{}: the file is longer than 64 KiB, so it contains no token", shown());
        Ok(fs::read_to_string(&self.token).with_context(shown)?.trim().to_owned())
    }

    fn file(&self, suffix: &str) -> PathBuf {
        self.bearer.file(&self.pki, suffix)
    }
}

/// The time of renewal: two thirds of the lifetime. The last third is left for an enrolment server that is down.
fn renewal(validity: Validity) -> SystemTime {
    let life = validity.not_after.duration_since(validity.not_before).unwrap_or_default();
    validity.not_before + life * 2 / 3
}

#[cfg(test)]
mod tests;
