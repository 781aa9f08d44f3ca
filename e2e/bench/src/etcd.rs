//! Three members of etcd on loopback, with its default settings.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use holdfast_testkit_etcd::{Method, Target, pb};

use crate::processes::Server;

const MEMBERS: usize = 3;

pub struct Etcd {
    /// For each member, that for clients and that for peers.
    urls: Vec<[String; 2]>,
    members: Vec<Server>,
    dir: tempfile::TempDir,
}

impl Etcd {
    pub fn start(dir: &Path) -> Result<Etcd> {
        let sockets = (0..2 * MEMBERS).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        let urls =
            sockets.iter().map(|socket| Ok(format!("http://{}", socket.local_addr()?))).collect::<Result<Vec<_>>>()?;
        drop(sockets);
        let mut etcd = Etcd { dir: tempfile::tempdir_in(dir)?, urls: urls.as_chunks().0.to_vec(), members: Vec::new() };
        etcd.members = (0..MEMBERS).map(|member| etcd.spawn(member)).collect::<Result<_>>()?;
        Ok(etcd)
    }

    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.0.id()).collect()
    }

    /// Starts the members that have ended. Returns the endpoints, the first of which is the leader's, and its process.
    pub async fn find_leader(&mut self) -> Result<(Vec<String>, u32)> {
        for member in 0..MEMBERS {
            if self.members[member].0.try_wait()?.is_some() {
                // Its process is gone, and its identifier must not get a signal.
                let replacement = self.spawn(member)?;
                std::mem::forget(std::mem::replace(&mut self.members[member], replacement));
            }
        }
        let (mut target, mut leader) =
            (Target::without_tls(self.urls.iter().map(|[url, _]| url.clone()).collect()), None);
        for member in 0..MEMBERS {
            let client = target.client(member)?;
            client.get("ready").await?;
            let status: pb::StatusResponse = client.call(Method::Status, pb::Empty {}).await?;
            leader = leader.or((status.leader == status.header.unwrap_or_default().member_id).then_some(member));
        }
        let leader = leader.context("etcd has no leader")?;
        target.urls.swap(0, leader);
        Ok((target.urls, self.members[leader].0.id()))
    }

    fn spawn(&self, member: usize) -> Result<Server> {
        let [clients, peers] = &self.urls[member];
        let data = self.dir.path().join(format!("etcd-{member}"));
        let all: Vec<String> =
            self.urls.iter().enumerate().map(|(member, [_, peers])| format!("m{member}={peers}")).collect();
        let mut command = Command::new("etcd");
        command
            .args(["--name", &format!("m{member}"), "--initial-cluster", &all.join(",")])
            .arg("--data-dir")
            .arg(&data);
        command.args(["--listen-client-urls", clients, "--advertise-client-urls", clients]);
        command.args(["--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers]);
        Ok(Server(command.stderr(File::create(data.with_extension("log"))?).spawn().context("start etcd")?))
    }
}
