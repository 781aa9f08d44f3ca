//! `cargo xtask cluster`: runs a Kubernetes cluster in containers with kind, and loads our images into it.
//!
//! If kind is installed and its registry is reachable, this is ordinary kind. Otherwise the node image is built from
//! package registries (`e2e/offline`). Manifests, image names and tests are the same in both cases.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum as _;

use crate::loop_devices::LoopDevices;
use crate::offline::{Offline, any_kind, prepare_host};
use crate::run::{Step, is_installed, not_root};
use crate::tasks::image;
use crate::workspace::Workspace;

/// The registry of the Kubernetes images. It answers without an account, so it shows whether this host can reach
/// registries at all.
const REGISTRY: &str = "https://registry.k8s.io/v2/";
const REGISTRY_SECONDS: &str = "10";
/// Time for nodes to become ready. They need half a minute on two idle processors.
const READY: &str = "300s";
/// Workers in `e2e/kind.yaml`.
const WORKERS: usize = 3;

#[derive(clap::Args)]
pub struct Options {
    /// Name of the kind cluster
    #[arg(long, global = true, default_value = "holdfast")]
    name: String,
    /// Number of workers of a new cluster
    #[arg(long, global = true, default_value_t = WORKERS)]
    workers: usize,
    /// IP family of a new cluster
    #[arg(long, global = true, default_value = "ipv4")]
    ip_family: IpFamily,
}

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum IpFamily {
    Ipv4,
    Ipv6,
    Dual,
}

#[derive(clap::Subcommand)]
pub enum Action {
    /// Build what `up` needs without a container registry, and the Kubernetes programs that tests use
    Prepare,
    /// Create the cluster if it does not exist, and print the environment variables to export
    Up,
    /// Load the image of `cargo xtask image` into the nodes
    Load,
    /// Delete the cluster
    Down,
}

/// A kind cluster, which may not exist yet, and the programs to manage it.
pub struct Cluster<'a> {
    workspace: &'a Workspace,
    name: &'a str,
    workers: usize,
    ip_family: IpFamily,
    pub kubeconfig: PathBuf,
    /// Programs and node image built by `e2e/offline`; `None` if a registry is reachable.
    offline: Option<Offline>,
}

pub fn run(workspace: &Workspace, action: &Action, options: &Options) -> Result<()> {
    let cluster = Cluster::find(workspace, options)?;
    match action {
        Action::Prepare => return cluster.prepare(),
        Action::Up => cluster.up()?,
        Action::Load => return cluster.load(&[image::name(workspace)?]),
        Action::Down => return cluster.down(),
    }
    println!("export KUBECONFIG={} PATH={}", quoted(cluster.kubeconfig.as_os_str()), quoted(&cluster.path()));
    Ok(())
}

/// The value as one word of a shell command.
fn quoted(value: &OsStr) -> String {
    format!("'{}'", value.to_string_lossy().replace('\'', r"'\''"))
}

impl<'a> Cluster<'a> {
    pub fn find(workspace: &'a Workspace, options: &'a Options) -> Result<Cluster<'a>> {
        let kubeconfig = workspace.cache.join(format!("kubeconfig-{}", options.name));
        let offline = if has_registry() { None } else { Some(Offline::names(workspace)?) };
        let Options { name, workers, ip_family } = options;
        Ok(Cluster { workspace, name, workers: *workers, ip_family: *ip_family, kubeconfig, offline })
    }

    /// The same, with at least this many workers if it is created.
    pub fn with_workers_min(self, workers: usize) -> Cluster<'a> {
        Cluster { workers: self.workers.max(workers), ..self }
    }

    /// Returns why this host cannot create the cluster; `None` if it can.
    pub fn obstacle(&self) -> Option<String> {
        self.offline.as_ref()?;
        let missing = ["go", "apt-get"].into_iter().find(|program| !is_installed(program));
        let obstacle = not_root().or(missing.map(|program| format!("{program} is not installed")))?;
        Some(format!(
            "they need kind, kubectl, helm and a container registry, or else root and Go on Debian: {obstacle}"
        ))
    }

    /// If no registry is reachable: prepares this host and builds the node image.
    pub fn prepare(&self) -> Result<()> {
        if let Some(obstacle) = self.obstacle() {
            bail!("cannot create the nodes of a cluster: {obstacle}");
        }
        self.offline.as_ref().map_or(Ok(()), |offline| offline.prepare(self.workspace))
    }

    /// Creates the cluster if it does not exist.
    pub fn up(&self) -> Result<()> {
        self.prepare()?;
        if self.exists()? {
            return Ok(());
        }
        fs::create_dir_all(self.kubeconfig.parent().expect("the kubeconfig is in the cache directory"))?;
        let config = self.workspace.target.join(format!("kind-{}.yaml", self.name));
        fs::write(&config, self.config()?).with_context(|| config.display().to_string())?;
        let mut arguments = self.kind_arguments(&["create", "cluster", "--wait", READY]);
        arguments.extend(["--config".into(), config.into(), "--kubeconfig".into(), self.kubeconfig.clone().into()]);
        if let Some(offline) = &self.offline {
            arguments.extend(["--image".into(), offline.image.clone().into()]);
        }
        self.step("create the cluster", "kind", &arguments).stdout_to_stderr().run()?;
        // kind waits for the control plane only.
        let wait = ["wait", "--for=condition=Ready", "node", "--all", "--timeout", READY];
        self.step("wait for the nodes", "kubectl", &wait).stdout_to_stderr().run()
    }

    /// Loads images into every node, as one archive.
    pub fn load(&self, images: &[String]) -> Result<()> {
        let mut arguments = self.kind_arguments(&["load", "docker-image"]);
        arguments.extend(images.iter().map(OsString::from));
        self.step(&format!("load {}", images.join(", ")), "kind", &arguments).run()
    }

    /// Builds the conformance tests of Kubernetes, and their images if the nodes cannot reach a registry. Returns the
    /// directory.
    pub fn conformance_suite(&self) -> Result<PathBuf> {
        let script = self.workspace.root.join("e2e/conformance/build");
        eprintln!("== build the conformance tests of Kubernetes");
        let images = self.offline.iter().map(|_| "--images");
        let output = Command::new(&script).args(images).stdin(Stdio::null()).stderr(Stdio::inherit()).output();
        let output = output.with_context(|| script.display().to_string())?;
        ensure!(output.status.success(), "{}: {}", script.display(), output.status);
        let directory = PathBuf::from(String::from_utf8(output.stdout).context("conformance/build")?.trim());
        if self.offline.is_some() {
            let mut arguments = self.kind_arguments(&["load", "image-archive"]);
            arguments.push(directory.join("images.tar").into());
            self.step("load the images of the conformance tests", "kind", &arguments).run()?;
        }
        Ok(directory)
    }

    /// Deletes the cluster if it exists, and the loop devices that its nodes still use.
    pub fn down(&self) -> Result<()> {
        let mut kind = PathBuf::from("kind");
        if self.offline.is_some() {
            // Without kind, no cluster was created with it.
            let Some(built) = any_kind(&self.workspace.cache) else { return Ok(()) };
            kind = built;
            // The containers of a cluster remain when the docker daemon ends, and nothing restarts the daemon after a
            // reboot of the host.
            prepare_host(self.workspace)?;
        }
        // Without a cluster, kind says so on standard error.
        let nodes = self.step("list the nodes", &kind, &self.kind_arguments(&["get", "nodes"])).output_or_errors()?;
        let devices = LoopDevices::of_nodes(self.workspace, nodes.unwrap_or_default().lines())?;
        let mut arguments = self.kind_arguments(&["delete", "cluster"]);
        arguments.extend(["--kubeconfig".into(), self.kubeconfig.clone().into()]);
        self.step("delete the cluster", kind, &arguments).run()?;
        devices.detach(self.workspace)
    }

    /// Runs a program with access to the cluster.
    pub fn step<A: AsRef<OsStr>>(&self, title: &str, program: impl AsRef<OsStr>, arguments: &[A]) -> Step {
        let program = match &self.offline {
            Some(offline) if offline.programs.join(program.as_ref()).exists() => {
                offline.programs.join(program.as_ref()).into_os_string()
            }
            _ => program.as_ref().to_owned(),
        };
        Step::program(self.workspace, title, program, arguments)
            .env("KUBECONFIG", &self.kubeconfig)
            .env("PATH", self.path())
    }

    fn path(&self) -> OsString {
        let rest = env::var_os("PATH").unwrap_or_default();
        match &self.offline {
            Some(offline) => prepended(&offline.programs, &rest),
            None => rest,
        }
    }

    fn exists(&self) -> Result<bool> {
        let kind = self.offline.as_ref().map_or(PathBuf::from("kind"), |offline| offline.programs.join("kind"));
        let output = Command::new(kind).args(["get", "clusters"]).stdin(Stdio::null()).output().context("kind")?;
        Ok(String::from_utf8_lossy(&output.stdout).lines().any(|name| name == self.name))
    }

    fn kind_arguments(&self, words: &[&str]) -> Vec<OsString> {
        words.iter().copied().chain(["--name", self.name]).map(OsString::from).collect()
    }

    fn config(&self) -> Result<String> {
        let read = |path: &str| fs::read_to_string(self.workspace.root.join(path)).context(path.to_owned());
        if self.workers < WORKERS {
            bail!("--workers {}: use at least {WORKERS}, one for each replica of a volume", self.workers);
        }
        let mut config = read("e2e/kind.yaml")?;
        let family = self.ip_family.to_possible_value().expect("every family has a name");
        config = config.replace("networking:\n", &format!("networking:\n  ipFamily: {}\n", family.get_name()));
        config.push_str(&"- role: worker\n".repeat(self.workers - WORKERS));
        if self.offline.is_some() {
            // Hosts that reach no registry may have only cgroup v1.
            config =
                config.replace("kind: KubeletConfiguration\n", "kind: KubeletConfiguration\n  failCgroupV1: false\n");
            config.push_str(&read("e2e/offline/kind.tail.yaml")?);
        }
        Ok(config)
    }
}

/// Returns whether ordinary kind can be used: its programs are installed and a registry is reachable.
fn has_registry() -> bool {
    ["kind", "kubectl", "helm"].into_iter().all(is_installed)
        && Command::new("curl")
            .args([
                "--silent",
                "--fail",
                "--location",
                "--output",
                "/dev/null",
                "--max-time",
                REGISTRY_SECONDS,
                REGISTRY,
            ])
            .stdin(Stdio::null())
            .status()
            .is_ok_and(|status| status.success())
}

fn prepended(directory: &Path, path: &OsStr) -> OsString {
    let mut all = directory.as_os_str().to_owned();
    all.push(":");
    all.push(path);
    all
}
