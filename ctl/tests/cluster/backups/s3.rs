//! An S3 server, versitygw, behind a proxy that injects faults.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use holdfast_testkit_servers::proxy::{Fault, Proxy};
use tempfile::TempDir;

use crate::harness::{Process, wait_for};

pub struct Server {
    _process: Process,
    directory: TempDir,
    proxy: Arc<Proxy>,
    address: SocketAddr,
}

impl Server {
    /// Starts a server with the bucket `shop`.
    pub fn start() -> Server {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (server, buckets) = (directory.path().join("socket"), directory.path().join("buckets"));
        fs::create_dir_all(buckets.join("shop")).expect("a bucket");
        let versions = directory.path().join("versions");
        fs::create_dir(&versions).expect("a directory");
        let mut command = Command::new("versitygw");
        command
            .args(["--access", "user", "--secret", "secret", "--quiet", "--port"])
            .arg(&server)
            .args(["posix", "--versioning-dir"])
            .arg(versions)
            .arg(buckets);
        let process = Process(command.stdout(Stdio::null()).spawn().expect("versitygw starts"));
        wait_for("versitygw listens", || UnixStream::connect(&server).ok());

        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let proxy = Proxy::start(listener, server);
        Server { _process: process, directory, proxy, address }
    }

    pub fn environment(&self) -> Vec<(&'static str, String)> {
        let endpoint = ("AWS_ENDPOINT_URL", format!("http://{}", self.address));
        vec![endpoint, ("AWS_ACCESS_KEY_ID", "user".into()), ("AWS_SECRET_ACCESS_KEY", "secret".into())]
    }

    pub fn inject(&self, chooser: impl Fn(usize, &str) -> Option<Fault> + Send + 'static) {
        self.proxy.inject(chooser);
    }

    /// Sends a request with curl, and returns the body of the answer.
    pub fn request(&self, method: &str, path: &str, more: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "user:secret"]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", method]).args(more);
        let output = curl.arg(format!("http://{}/{path}", self.address)).output().expect("curl runs");
        String::from_utf8_lossy_owned(output.stdout)
    }

    pub fn create_bucket_with_locks(&self, name: &str) {
        assert_eq!(self.request("PUT", name, &["--header", "x-amz-bucket-object-lock-enabled: true"]), "");
    }

    /// The keys of the objects of a bucket.
    pub fn objects_of(&self, bucket: &str) -> Vec<String> {
        let bucket = self.directory.path().join("buckets").join(bucket);
        files(&bucket).iter().filter_map(|file| Some(file.strip_prefix(&bucket).ok()?.to_str()?.to_owned())).collect()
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
