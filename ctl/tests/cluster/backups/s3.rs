//! An S3 server, versitygw, behind a proxy that injects faults.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;

use tempfile::TempDir;

use crate::harness::{Process, wait_for};

const EMPTY_LIST: &str = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Unavailable,
    /// The request takes effect.
    LosesReply,
    CutsReply,
    /// A write of an object that exists is reported as a success.
    IgnoresCondition,
    ListsNothing,
    Hangs,
}

/// Chooses the fault by the number of a request and its first line.
type Chooser = Box<dyn Fn(usize, &str) -> Option<Fault> + Send>;

pub struct Server {
    _process: Process,
    directory: TempDir,
    proxy: Arc<Proxy>,
    address: SocketAddr,
}

struct Proxy {
    server: PathBuf,
    chooser: Mutex<Chooser>,
}

impl Server {
    /// Starts a server with the bucket `shop`.
    pub fn start() -> Server {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (server, buckets) = (directory.path().join("socket"), directory.path().join("buckets"));
        fs::create_dir_all(buckets.join("shop")).expect("a bucket");
        let mut command = Command::new("versitygw");
        command
            .args(["--access", "user", "--secret", "secret", "--quiet", "--port"])
            .arg(&server)
            .arg("posix")
            .arg(buckets);
        let process = Process(command.stdout(Stdio::null()).spawn().expect("versitygw starts"));
        wait_for("versitygw listens", || UnixStream::connect(&server).ok());

        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let proxy = Arc::new(Proxy { server, chooser: Mutex::new(Box::new(|_, _| None)) });
        let shared = Arc::clone(&proxy);
        thread::spawn(move || {
            for (number, client) in listener.incoming().flatten().enumerate() {
                let proxy = Arc::clone(&shared);
                thread::spawn(move || proxy.serve(number, &client));
            }
        });
        Server { _process: process, directory, proxy, address }
    }

    pub fn environment(&self) -> Vec<(&'static str, String)> {
        let endpoint = ("AWS_ENDPOINT_URL", format!("http://{}", self.address));
        vec![endpoint, ("AWS_ACCESS_KEY_ID", "user".into()), ("AWS_SECRET_ACCESS_KEY", "secret".into())]
    }

    pub fn inject(&self, chooser: impl Fn(usize, &str) -> Option<Fault> + Send + 'static) {
        *self.proxy.chooser.lock().expect("no panic") = Box::new(chooser);
    }

    /// The files of all objects.
    pub fn objects(&self) -> Vec<PathBuf> {
        let mut files = files(&self.directory.path().join("buckets/shop"));
        files.sort();
        files
    }
}

fn files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files(&entry.path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

fn reply(status: &str, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status}\r\nConnection: close\r\nETag: \"0\"\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .into()
}

impl Proxy {
    /// Serves one request, and closes the connection.
    fn serve(&self, number: usize, mut client: &TcpStream) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(client), String::new());
        while reader.read_line(&mut head)? > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let fault = self.chooser.lock().expect("no panic")(number, head.lines().next().unwrap_or_default());
        let answer = match fault {
            Some(Fault::Unavailable) => reply("503 Slow Down", ""),
            Some(Fault::ListsNothing) => reply("200 OK", EMPTY_LIST),
            // Until the client gives up.
            Some(Fault::Hangs) => return reader.read(&mut [0]).map(drop),
            _ => self.forward(&head, &body)?,
        };
        match fault {
            Some(Fault::LosesReply) => Ok(()),
            Some(Fault::CutsReply) => client.write_all(&answer[..answer.len() - 3]),
            Some(Fault::IgnoresCondition) if answer.starts_with(b"HTTP/1.1 412") => {
                client.write_all(&reply("200 OK", ""))
            }
            _ => client.write_all(&answer),
        }
    }

    fn forward(&self, head: &str, body: &[u8]) -> io::Result<Vec<u8>> {
        let mut server = UnixStream::connect(&self.server)?;
        write!(server, "{}\r\nconnection: close\r\n\r\n", head.trim_end())?;
        // The server may refuse the request without reading its body.
        let (sent, mut answer) = (server.write_all(body), Vec::new());
        let received = server.read_to_end(&mut answer);
        if answer.is_empty() { sent.and(received).map(|_| answer) } else { Ok(answer) }
    }
}
