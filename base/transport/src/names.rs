//! Resolves host names, also while the name server is away: a failure that takes a node often takes one of those too.
//!
//! An address that is outdated does no harm, because the certificate of the peer says who it is.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};

/// Resolves `host:port` to its present addresses, the best first.
pub type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// Lines of an address and a name. The operator keeps those of the storage nodes there.
const HOSTS_FILE: &str = "/etc/holdfast/hosts";
/// How long the name server is waited for if an address is known without it.
const ANSWER_WITHIN: Duration = Duration::from_millis(300);
/// How long a name server that was late is not asked again.
const PAUSE: Duration = Duration::from_secs(2);

static NAMES: Names = Names::new(|address| address.to_socket_addrs().map(Iterator::collect));

/// The present addresses of `host:port`, or else the last known ones. It may wait for the name server.
pub fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    NAMES.resolve(address, Path::new(HOSTS_FILE))
}

/// Takes addresses from another source, in the form of the file.
pub fn learn(hosts: &str) {
    NAMES.state().known.extend(parse(hosts));
}

struct Names {
    lookup: Lookup,
    state: Mutex<State>,
}

struct State {
    known: BTreeMap<String, Vec<IpAddr>>,
    paused_at: Option<Instant>,
}

impl Names {
    const fn new(lookup: Lookup) -> Names {
        Names { lookup, state: Mutex::new(State { known: BTreeMap::new(), paused_at: None }) }
    }

    fn resolve(&'static self, address: &str, file: &Path) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let Some((host, Ok(port))) = address.rsplit_once(':').map(|(host, port)| (host, port.parse())) else {
            return (self.lookup)(address);
        };
        // The file follows a pod that moves while the name server is away.
        let of_file = parse(&std::fs::read_to_string(file).unwrap_or_default()).remove(host);
        let Some(known) = of_file.or_else(|| self.state().known.get(host).cloned()) else {
            let unknown = |error| io::Error::other(format!("DNS does not resolve {host}: {error}"));
            return self.ask(address, host).map_err(unknown);
        };
        if self.state().paused_at.is_none_or(|at| at.elapsed() > PAUSE) {
            let ((sender, answers), address, host) = (mpsc::channel(), address.to_owned(), host.to_owned());
            // The known addresses are used if no thread starts, and nobody waits for a late answer.
            _ = std::thread::Builder::new()
                .name("resolve".into())
                .spawn(move || sender.send(self.ask(&address, &host)).is_ok());
            match answers.recv_timeout(ANSWER_WITHIN) {
                Ok(Ok(found)) => return Ok(found),
                Ok(Err(_)) => {}
                Err(_) => self.state().paused_at = Some(Instant::now()),
            }
        }
        Ok(known.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
    }

    fn ask(&self, address: &str, host: &str) -> io::Result<Vec<SocketAddr>> {
        let found = (self.lookup)(address)?;
        if !found.is_empty() {
            self.state().known.insert(host.to_owned(), found.iter().map(SocketAddr::ip).collect());
        }
        Ok(found)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn parse(hosts: &str) -> BTreeMap<String, Vec<IpAddr>> {
    let mut parsed: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
    for mut words in hosts.lines().map(str::split_whitespace) {
        if let Some(Ok(ip)) = words.next().map(str::parse) {
            words.for_each(|name| parsed.entry(name.to_owned()).or_default().push(ip));
        }
    }
    parsed
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    static IS_AWAY: AtomicBool = AtomicBool::new(false);
    static OF_TEST: Names = Names::new(|address| match address {
        "unknown:1" => Err(io::ErrorKind::NotFound.into()),
        _ if IS_AWAY.load(Ordering::Relaxed) => loop {
            std::thread::park();
        },
        _ => Ok(vec![([10, 0, 0, 1], 7).into()]),
    });

    #[test]
    fn a_name_server_that_hangs_is_replaced_by_its_last_answer_and_by_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "10.0.0.8 b all\n10.0.0.9 c all\n").unwrap();
        let resolve =
            |address| format!("{:?}", OF_TEST.resolve(address, file.path()).map_err(|error| error.to_string()));
        assert!(resolve("unknown:1").contains("DNS does not resolve unknown"));
        assert_eq!(resolve("a:7"), "Ok([10.0.0.1:7])");
        IS_AWAY.store(true, Ordering::Relaxed);
        assert_eq!(["a:8", "all:7"].map(resolve), ["Ok([10.0.0.1:8])", "Ok([10.0.0.8:7, 10.0.0.9:7])"]);
    }
}
