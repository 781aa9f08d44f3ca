//! Writes the image as an archive that `docker load`, `podman load` and `ctr images import` read.
//!
//! The root file system comes from Debian's packages, by mmdebstrap, and is the first layer. The programs are the second
//! one. The archive has the format of `docker save`: `manifest.json`, the configuration, and the layers.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::dockerfile::{self, Base};
use super::{Release, VERSION};
use crate::architecture::Architecture;
use crate::run::is_installed;

/// What Debian's images leave out.
const LEFT_OUT: [&str; 6] = [
    "--dpkgopt=path-exclude=/usr/share/doc/*",
    "--dpkgopt=path-include=/usr/share/doc/*/copyright",
    "--dpkgopt=path-exclude=/usr/share/groff/*",
    "--dpkgopt=path-exclude=/usr/share/info/*",
    "--dpkgopt=path-exclude=/usr/share/locale/*",
    "--dpkgopt=path-exclude=/usr/share/man/*",
];

struct Layer {
    /// The layer's file in the archive, compressed.
    name: String,
    /// Digest of the layer before compression.
    digest: String,
    created_by: &'static str,
}

/// The name under which the archive adds the image; it is the default of the chart.
pub fn tag() -> String {
    format!("holdfast:{VERSION}")
}

pub fn file_name(architecture: Architecture) -> String {
    format!("holdfast-{VERSION}-image-{}.tar", architecture.name())
}

pub fn make(release: &Release<'_>, architecture: Architecture, programs: &[PathBuf]) -> Result<()> {
    let dockerfile = fs::read_to_string(release.workspace.root.join("Dockerfile")).context("Dockerfile")?;
    let base = dockerfile::parse(&dockerfile)?;
    let directory = release.scratch.join("image").join(architecture.name());
    let archive = directory.join("archive");
    fs::create_dir_all(&archive).with_context(|| archive.display().to_string())?;
    let root = directory.join("root.tar");
    root_file_system(release, architecture, &base, &root)?;
    let layers = [
        layer(release, &root, &archive, "Debian's packages")?,
        layer(release, &programs_layer(release, &directory, programs)?, &archive, "the programs")?,
    ];
    let configuration = archive.join("config.json");
    fs::write(&configuration, configure(release, architecture, &base, &layers)?.to_string())?;
    let manifest = json!([{
        "Config": "config.json",
        "RepoTags": [tag()],
        "Layers": layers.iter().map(|layer| layer.name.as_str()).collect::<Vec<_>>(),
    }]);
    fs::write(archive.join("manifest.json"), manifest.to_string())?;
    release.tar(&archive, &release.file(&file_name(architecture)))
}

/// Installs Debian in a tar archive and runs the commands of the Dockerfile there.
fn root_file_system(release: &Release<'_>, architecture: Architecture, base: &Base, to: &Path) -> Result<()> {
    ensure!(is_installed("mmdebstrap"), "mmdebstrap is not installed: apt-get install mmdebstrap");
    let script = to.with_extension("sh");
    fs::write(&script, format!("set -e\n{}\n", base.run.join("\n")))?;
    let run = format!(
        r#"cp /etc/resolv.conf "$1/etc/" && cp '{}' "$1/tmp/run" && chroot "$1" sh /tmp/run"#,
        script.display()
    );
    // The names of this host and of its resolver. Container runtimes write both files.
    let clean = r#": >"$1/etc/resolv.conf" && : >"$1/etc/hostname""#;
    let architectures = format!("--architectures={}", architecture.name());
    let hooks = [format!("--customize-hook={run}"), format!("--customize-hook={clean}")];
    let to_name = to.display().to_string();
    // Container runtimes mount their own /dev, and without root they cannot unpack device nodes.
    let mut arguments = vec!["--quiet", "--variant=minbase", "--format=tar", "--skip=output/dev", &architectures];
    arguments.extend(LEFT_OUT);
    arguments.extend([hooks[0].as_str(), &hooks[1], &base.suite, &to_name]);
    let title = format!("install Debian {} for {}", base.suite, architecture.name());
    release.step(&title, "mmdebstrap", &arguments).stdout_to_stderr().run()
}

fn programs_layer(release: &Release<'_>, directory: &Path, programs: &[PathBuf]) -> Result<PathBuf> {
    let (layer, bin) = (directory.join("programs"), directory.join("programs/usr/bin"));
    fs::create_dir_all(&bin)?;
    // The first layer leaves out this directory, and runtimes need it as a mount point.
    fs::create_dir_all(layer.join("dev"))?;
    for program in programs {
        let to = bin.join(program.file_name().unwrap_or_default());
        fs::copy(program, &to).with_context(|| program.display().to_string())?;
    }
    let archive = directory.join("programs.tar");
    release.tar(&layer, &archive)?;
    Ok(archive)
}

/// Compresses a layer into the directory of the archive.
fn layer(release: &Release<'_>, tar: &Path, archive: &Path, created_by: &'static str) -> Result<Layer> {
    let digest = release.digest(tar)?;
    release.step("compress the layer", "gzip", &["--no-name".as_ref(), tar.as_os_str()]).run()?;
    let name = format!("{digest}.tar.gz");
    fs::rename(tar.with_extension("tar.gz"), archive.join(&name)).with_context(|| name.clone())?;
    Ok(Layer { name, digest, created_by })
}

fn configure(release: &Release<'_>, architecture: Architecture, base: &Base, layers: &[Layer]) -> Result<Value> {
    let time = format!("--date=@{}", release.time);
    let created = release.step("time of the commit", "date", &["--utc", &time, "+%Y-%m-%dT%H:%M:%SZ"]).output()?;
    let created = created.trim();
    let history = |layer: &Layer| json!({ "created": created, "created_by": layer.created_by });
    Ok(json!({
        "architecture": architecture.name(),
        "os": "linux",
        "created": created,
        "config": {
            "User": base.user,
            "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
            "Cmd": base.command,
            "Labels": {
                "org.opencontainers.image.licenses": "Apache-2.0",
                "org.opencontainers.image.revision": release.commit,
                "org.opencontainers.image.version": VERSION,
            },
        },
        "rootfs": {
            "type": "layers",
            "diff_ids": layers.iter().map(|layer| format!("sha256:{}", layer.digest)).collect::<Vec<_>>(),
        },
        "history": layers.iter().map(history).collect::<Vec<_>>(),
    }))
}
