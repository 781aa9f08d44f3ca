//! A proxy for HTTP that injects faults before an S3 server.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;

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
    Full,
    NotImplemented,
    Archived,
}

/// Chooses the fault by the number of a request and its first line.
type Chooser = Box<dyn Fn(usize, &str) -> Option<Fault> + Send>;

pub struct Proxy {
    server: PathBuf,
    chooser: Mutex<Chooser>,
}

fn reply(status: &str, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status}\r\nConnection: close\r\nETag: \"0\"\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .into()
}

impl Proxy {
    /// Forwards requests to the server at this Unix socket, as long as the process runs.
    pub fn start(listener: TcpListener, server: PathBuf) -> Arc<Proxy> {
        let proxy = Arc::new(Proxy { server, chooser: Mutex::new(Box::new(|_, _| None)) });
        let shared = Arc::clone(&proxy);
        thread::spawn(move || {
            for (number, client) in listener.incoming().flatten().enumerate() {
                let proxy = Arc::clone(&shared);
                thread::spawn(move || proxy.serve(number, &client));
            }
        });
        proxy
    }

    pub fn inject(&self, chooser: impl Fn(usize, &str) -> Option<Fault> + Send + 'static) {
        *self.chooser.lock() = Box::new(chooser);
    }

    /// Serves one request, and closes the connection.
    fn serve(&self, number: usize, mut client: &TcpStream) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(client), String::new());
        while reader.read_line(&mut head)? > 2 {}
        let length =
            head.lines().find_map(|line| line.to_ascii_lowercase().strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let fault = self.chooser.lock()(number, head.lines().next().unwrap_or_default());
        let answer = match fault {
            Some(Fault::Unavailable) => reply("503 Slow Down", ""),
            Some(Fault::Full) => reply("507 Insufficient Storage", "<Error><Code>StorageFull</Code></Error>"),
            Some(Fault::NotImplemented) => reply("501 Not Implemented", ""),
            Some(Fault::Archived) => reply("403 Forbidden", "<Error><Code>InvalidObjectState</Code></Error>"),
            Some(Fault::ListsNothing) => reply("200 OK", EMPTY_LIST),
            // Until the client gives up.
            Some(Fault::Hangs) => return reader.read(&mut [0]).map(drop),
            _ => self.forward(&head, &body)?,
        };
        match fault {
            Some(Fault::LosesReply) => Ok(()),
            Some(Fault::CutsReply) => client.write_all(&answer[..answer.len().saturating_sub(3)]),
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
