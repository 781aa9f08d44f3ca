//! A volume of GlusterFS with three replicas on the loopback interface, mounted through FUSE.
//!
//! It runs without encryption, and does not flush its disk at a `close`, which is in its favour. Its write-behind is off,
//! because with that a `close` returns before any replica has the data.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use holdfast_testkit_cluster::{processes_naming, signal, wait_for};

use crate::processes::{Server, output};

/// GlusterFS refuses bricks at 127.0.0.1.
const ADDRESS: &str = "127.1.1.1";

pub struct Gluster {
    pub mount: PathBuf,
    dir: PathBuf,
    _daemon: Server,
}

impl Gluster {
    /// `dir` does not exist yet.
    pub fn start(dir: PathBuf) -> Result<Gluster> {
        let (mount, at) = (dir.join("mount"), dir.display().to_string());
        fs::create_dir_all(&mount)?;
        let mut command = Command::new("glusterd");
        command.args(["--no-daemon", &format!("--log-file={at}/glusterd.log"), &format!("--pid-file={at}/pid")]);
        for option in [
            format!("working-directory={at}/state"),
            format!("run-directory={at}/run"),
            format!("logging-directory={at}"),
            format!("glusterd-sockfile={at}/socket"),
            format!("transport.socket.bind-address={ADDRESS}"),
        ] {
            command.arg(format!("--xlator-option=management.{option}"));
        }
        let daemon = command.stdin(Stdio::null()).stdout(File::create(dir.join("output"))?).spawn();
        let daemon = Server(daemon.context("start glusterd; apt-get install glusterfs-server")?);
        let gluster = Gluster { mount, dir, _daemon: daemon };
        wait_for("glusterd answers", || gluster.run(&["list"]))?;
        let [first, second, third] = [0, 1, 2].map(|brick| format!("{ADDRESS}:{at}/brick-{brick}"));
        gluster.run(&["create", "bench", "replica", "3", &first, &second, &third, "force"])?;
        gluster.run(&["set", "bench", "performance.write-behind", "off"])?;
        gluster.run(&["start", "bench"])?;
        let options = [format!("--volfile-server={ADDRESS}"), format!("--log-file={at}/client.log")];
        output(Command::new("glusterfs").args(options).arg("--volfile-id=bench").arg(&gluster.mount))?;
        wait_for("GlusterFS has a quorum", || Ok(fs::write(gluster.mount.join("first"), "")?))?;
        Ok(gluster)
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        let options = ["glusterd-sock", "log-file"].into_iter().zip(["socket", "gluster.log"]);
        let options = options.map(|(option, file)| format!("--{option}={}", self.dir.join(file).display()));
        output(Command::new("gluster").arg("--mode=script").args(options).arg("volume").args(arguments))
    }
}

impl Drop for Gluster {
    fn drop(&mut self) {
        for result in [output(Command::new("umount").arg(&self.mount)), self.run(&["stop", "bench", "force"])] {
            if let Err(error) = result {
                eprintln!("{error:#}");
            }
        }
        // Its daemon for repairs outlives the volume.
        processes_naming(&self.dir).iter().for_each(|process| _ = signal(process.pid, libc::SIGTERM));
    }
}
