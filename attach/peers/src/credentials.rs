//! [`Credentials`]: reloads certificates that are replaced while the process runs. A separate thread reads the files,
//! since a slow disk must not delay I/O.
//!
//! Open connections keep their certificates; new ones use the current files. Files that cannot be used change nothing,
//! since a replacement may be under way. They are tried again at each check, since they may not be valid yet.

use std::fs;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, SystemTime};

use holdfast_wire_transport::pki::{Identity, PkiError, Roots};
use holdfast_wire_transport::{PeerRole, Transport};
use mio::Waker;

use crate::config::IdentityPaths;

/// Interval between checks of the files; certificates are replaced long before they expire.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Receives reloaded certificates from the thread. The thread ends when this is dropped.
pub struct Credentials {
    replaced: Receiver<(Identity, Roots)>,
    _stop: Sender<()>,
}

#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error("the certificate belongs to host {certified}, this agent's holder is {holder}: configure a matching one")]
    OtherHost { certified: String, holder: String },
}

/// This host's certificate and the roots that it trusts; checked here, so that a wrong certificate is reported before
/// peers reject it.
///
/// # Errors
/// A file that cannot be read, or a certificate that is expired or belongs to another role, host or authority.
pub(crate) fn load(paths: &IdentityPaths, holder: &str) -> Result<(Identity, Roots), CredentialsError> {
    let (identity, roots) = paths.load()?;
    check(&identity, &roots, holder, SystemTime::now())?;
    Ok((identity, roots))
}

fn check(identity: &Identity, roots: &Roots, holder: &str, now: SystemTime) -> Result<(), CredentialsError> {
    match &identity.bearer().holder {
        Some(certified) if **certified != *holder => {
            Err(CredentialsError::OtherHost { certified: certified.to_string(), holder: holder.to_owned() })
        }
        Some(_) => Ok(identity.check(identity.peer().role, roots, now)?),
        None if identity.peer().role == PeerRole::Admin => Ok(identity.check(PeerRole::Admin, roots, now)?),
        None => Ok(identity.check(PeerRole::Agent, roots, now)?),
    }
}

impl Credentials {
    /// For a transport whose peers judge the role and the holder of the certificate.
    ///
    /// # Errors
    /// The thread cannot start.
    pub fn watch(paths: IdentityPaths) -> io::Result<Credentials> {
        let load = |paths: &IdentityPaths| {
            let (identity, roots) = paths.load()?;
            identity.check(identity.peer().role, &roots, SystemTime::now())?;
            Ok((identity, roots))
        };
        Credentials::start(paths, load, None)
    }

    /// `waker` triggers the event loop when there are new certificates.
    pub(crate) fn watch_for_holder(paths: IdentityPaths, holder: String, waker: Arc<Waker>) -> io::Result<Credentials> {
        Credentials::start(paths, move |paths| load(paths, &holder), Some(waker))
    }

    /// Gives the transport the certificates that have changed since the last call.
    pub fn maybe_replace(&self, transport: &mut Transport) {
        let Some((identity, roots)) = self.replaced.try_iter().last() else { return };
        match transport.set_identity(identity, roots) {
            Ok(()) => tracing::info!("the certificates were replaced: new connections use them"),
            Err(error) => tracing::error!(%error, "cannot use the changed certificates; keeping the previous ones"),
        }
    }

    fn start(
        paths: IdentityPaths,
        load: impl Fn(&IdentityPaths) -> Result<(Identity, Roots), CredentialsError> + Send + 'static,
        waker: Option<Arc<Waker>>,
    ) -> io::Result<Credentials> {
        let (sender, replaced) = channel();
        let (stop, stopped) = channel::<()>();
        let mut last_contents = contents(&paths);
        let mut is_refused = false;
        thread::Builder::new().name("certificates".into()).spawn(move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let now = contents(&paths);
                let has_changed = now != last_contents;
                if !has_changed && !is_refused {
                    continue;
                }
                last_contents = now;
                let loaded = load(&paths);
                is_refused = loaded.is_err();
                match loaded {
                    Ok(credentials) => {
                        if sender.send(credentials).is_err() {
                            return;
                        }
                        // This fails only if the event loop has ended.
                        let _ = waker.as_deref().map(Waker::wake);
                    }
                    Err(_) if !has_changed => {}
                    Err(error) => tracing::error!(
                        %error,
                        "cannot use the changed certificate files; keeping the previous ones"
                    ),
                }
            }
        })?;
        Ok(Credentials { replaced, _stop: stop })
    }
}

fn contents(paths: &IdentityPaths) -> [Option<Vec<u8>>; 3] {
    [&paths.certificate, &paths.key, &paths.roots].map(|path| fs::read(path).ok())
}
