//! [`Guest`]: a packaged kernel of Debian in an emulator, which runs a script and shuts down.
//!
//! It has the workspace and its target directory read-only, under the same paths as this host. Only `/tmp` is a disk of
//! its own.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::architecture::Architecture;
use crate::directory::create_empty_directory;
use crate::run::Step;
use crate::tasks::packages;
use crate::tasks::tools::utf8;
use crate::workspace::Workspace;

/// What the guest needs to boot, and what the tests use.
const MODULES: [&str; 11] = [
    "virtio_pci",
    "virtio_blk",
    "9pnet_virtio",
    "9p",
    "crc32c_generic",
    "crc32c_intel",
    "ext4",
    "xfs",
    "loop",
    "fuse",
    "nbd",
];
/// The last line of a guest whose script has succeeded.
const PASSED: &str = "the tests have passed on this kernel";
/// Emulation is slow, and a guest that hangs must end.
const MINUTES_MAX: &str = "60m";

pub struct Guest<'a> {
    workspace: &'a Workspace,
    architecture: Architecture,
    /// For its files on this host.
    directory: PathBuf,
    /// The packages of the kernel and of busybox.
    unpacked: PathBuf,
    pub version: String,
}

impl<'a> Guest<'a> {
    /// Installs the emulator, and downloads the present kernel of this release of Debian.
    pub fn new(workspace: &'a Workspace, release: &str, architecture: Architecture) -> Result<Guest<'a>> {
        let emulator_package = match architecture {
            Architecture::Amd64 => "qemu-system-x86",
            Architecture::Arm64 => "qemu-system-arm",
        };
        let tools = [(&*emulator(architecture), emulator_package), ("cpio", "cpio"), ("depmod", "kmod")];
        packages::install_these(workspace, &tools)?;
        packages::install(workspace)?;
        let directory = workspace.target.join("kernels").join(format!("{release}-{}", architecture.name()));
        let unpacked = directory.join("package");
        if !unpacked.join("boot").is_dir() {
            let apt = Apt::new(&directory, release, architecture)?;
            apt.step(workspace, "apt-get", &["update", "-qq"])?.run()?;
            apt.unpack(workspace, "busybox-static", &unpacked)?;
            apt.unpack(workspace, &apt.dependency(&format!("linux-image-{}", architecture.name()))?, &unpacked)?;
        }
        let image = only(&unpacked.join("boot"), |file| file.starts_with("vmlinuz-"))?;
        let image_name = image.file_name().unwrap_or_default().to_string_lossy();
        let version = image_name.trim_start_matches("vmlinuz-").to_owned();
        Ok(Guest { workspace, architecture, directory, unpacked, version })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The ext4 image with what the last run has left in `/tmp`.
    pub fn disk(&self) -> PathBuf {
        self.directory.join("disk")
    }

    /// Runs commands of bash until one fails. `root` is the directory of this host that the guest has as `/`.
    pub fn run(&self, root: &Path, commands: &str) -> Result<()> {
        let workspace = self.workspace;
        let initial = self.directory.join("initial.cpio");
        let script = self.directory.join("run");
        let log = self.directory.join("log");
        self.pack(&self.init(root, &script)?, &initial)?;
        fs::write(self.directory.join("commands"), commands).context("write the commands of the guest")?;
        fs::write(&script, self.script()).context("write the script of the guest")?;
        let disk = self.disk();
        fs::File::create(&disk).and_then(|file| file.set_len(16 << 30)).with_context(|| disk.display().to_string())?;
        let format = [OsStr::new("-q"), disk.as_os_str()];
        Step::program(workspace, "format the disk of the guest", "mkfs.ext4", &format).run()?;
        let output = fs::File::create(&log).with_context(|| log.display().to_string())?;
        let title = format!("tests on Linux {}", self.version);
        Step::program(workspace, &title, "timeout", &self.command_line(&initial)?).stdout_to(output).run()?;
        let output = String::from_utf8_lossy_owned(fs::read(&log).with_context(|| log.display().to_string())?);
        let results = output.lines().filter(|line| line.starts_with("test ") || line.contains("longest pause"));
        results.for_each(|line| eprintln!("   {}", line.trim_end()));
        if !output.contains(PASSED) {
            bail!("tests failed on Linux {}: see {}", self.version, log.display());
        }
        Ok(())
    }

    fn command_line(&self, initial: &Path) -> Result<Vec<String>> {
        let (board, processor, console) = match self.architecture {
            Architecture::Amd64 => ("pc", "max", "ttyS0"),
            // That of Graviton 2.
            Architecture::Arm64 => ("virt", "neoverse-n1", "ttyAMA0"),
        };
        let image = self.unpacked.join(format!("boot/vmlinuz-{}", self.version));
        let options = [
            ("-M", board),
            ("-accel", "tcg,thread=multi"),
            ("-cpu", processor),
            ("-smp", "2"),
            ("-m", "4096"),
            ("-serial", "stdio"),
            ("-kernel", utf8(&image)?),
            ("-initrd", utf8(initial)?),
            ("-append", &format!("console={console} panic=-1 loglevel=2 mitigations=off")),
            ("-drive", &format!("file={},format=raw,if=virtio,cache=unsafe", self.disk().display())),
            ("-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"),
        ];
        let first = [MINUTES_MAX, &emulator(self.architecture), "-nographic", "-nodefaults", "-no-reboot"];
        Ok(first.into_iter().chain(options.into_iter().flat_map(<[&str; 2]>::from)).map(str::to_owned).collect())
    }

    /// What the guest does once it has its modules: it changes to `root`, and starts `script`.
    fn init(&self, root: &Path, script: &Path) -> Result<String> {
        let mut init = format!(
            "$b mount -t 9p -o trans=virtio,version=9p2000.L,ro,msize=524288,cache=loose host /host
$b mount --bind '/host{}' /root
",
            root.display()
        );
        for shared in [&self.workspace.root, &self.workspace.target] {
            let mount_point = root.join(shared.strip_prefix("/")?);
            fs::create_dir_all(&mount_point).with_context(|| mount_point.display().to_string())?;
            init += &format!("$b mount --bind '/host{0}' '/root{0}'\n", shared.display());
        }
        Ok(format!(
            "{init}for directory in proc sys dev; do $b mount --move /$directory /root/$directory; done
$b mount -t tmpfs tmpfs /root/run
exec $b switch_root /root /bin/bash '{}'
",
            script.display()
        ))
    }

    /// The commands have a network namespace of their own, as a pod does.
    fn script(&self) -> String {
        format!(
            "export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp HOLDFAST_EMULATED=1 RUST_BACKTRACE=0
mount /dev/vda /tmp
ln -s /proc/self/fd /dev/fd
unshare --net sh -c 'ip link set lo up && exec bash -e \"$0\"' '{}' 2>&1 && echo '{PASSED}'
sync
echo u > /proc/sysrq-trigger
echo o > /proc/sysrq-trigger
sleep 60
",
            self.directory.join("commands").display()
        )
    }

    /// Packs the first file system of the guest: the modules, and a script that loads them and ends with `init_end`.
    fn pack(&self, init_end: &str, archive: &Path) -> Result<()> {
        let root = self.directory.join("initial");
        create_empty_directory(&root)?;
        for name in ["bin", "modules", "proc", "sys", "dev", "host", "root"] {
            fs::create_dir_all(root.join(name)).with_context(|| root.display().to_string())?;
        }
        // Debian 13 has no directories outside of /usr.
        let usr = self.unpacked.join("usr");
        let base = if usr.join("lib/modules").is_dir() { &usr } else { &self.unpacked };
        fs::copy(base.join("bin/busybox"), root.join("bin/busybox")).context("copy busybox")?;
        let arguments = [OsStr::new("-b"), base.as_os_str(), OsStr::new(&self.version)];
        Step::program(self.workspace, "list the modules of the kernel", "depmod", &arguments).run()?;
        let modules = base.join("lib/modules").join(&self.version);
        let list = modules.join("modules.dep");
        let list = fs::read_to_string(&list).with_context(|| list.display().to_string())?;
        let mut init = INIT_BEGIN.to_owned();
        for (number, file) in in_order(&list, &MODULES).into_iter().enumerate() {
            let name = format!("{number:02}.ko");
            let from = modules.join(&file);
            if file.ends_with(".xz") {
                let output = fs::File::create(root.join("modules").join(&name)).context("create a module's file")?;
                let unpacked = Command::new("xz").args(["-dc", utf8(&from)?]).stdout(output).status();
                ensure!(unpacked.context("cannot start xz")?.success(), "unpack {file}");
            } else {
                fs::copy(&from, root.join("modules").join(&name)).with_context(|| from.display().to_string())?;
            }
            init += &format!("$b insmod /modules/{name} || echo 'failed to load {file}'\n");
        }
        init += init_end;
        let path = root.join("init");
        fs::write(&path, init).and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))?;
        let pack = format!("cd '{}' && find . | cpio --quiet -o -H newc > '{}'", root.display(), archive.display());
        Step::program(self.workspace, "pack the modules", "sh", &["-c", &pack]).run()
    }
}

const INIT_BEGIN: &str = "#!/bin/busybox sh
b=/bin/busybox
$b mount -t proc proc /proc; $b mount -t sysfs sys /sys; $b mount -t devtmpfs dev /dev
";

fn emulator(architecture: Architecture) -> String {
    format!("qemu-system-{}", architecture.processor())
}

/// The files of the modules and of what they depend on, in the order in which they can be loaded. Modules that are
/// missing are part of the kernel itself.
fn in_order(list: &str, modules: &[&str]) -> Vec<String> {
    let name = |file: &str| {
        let name = file.rsplit('/').next().unwrap_or(file);
        name.trim_end_matches(".xz").trim_end_matches(".ko").replace('-', "_")
    };
    let lines = list.lines().filter_map(|line| line.split_once(':'));
    let needed: BTreeMap<String, (&str, Vec<&str>)> =
        lines.map(|(file, needs)| (name(file), (file, needs.split_whitespace().collect()))).collect();
    let mut files = Vec::new();
    for module in modules {
        let Some((file, needs)) = needed.get(*module) else { continue };
        // depmod lists what a module needs with the most basic one last.
        for file in needs.iter().rev().chain([file]) {
            if !files.iter().any(|there| there == file) {
                files.push((*file).to_owned());
            }
        }
    }
    files
}

/// apt with its own lists, so that it finds packages of other releases than this host's.
struct Apt {
    directory: PathBuf,
    options: Vec<String>,
}

impl Apt {
    fn new(directory: &Path, release: &str, architecture: Architecture) -> Result<Apt> {
        let state = directory.join("apt");
        for name in ["lists/partial", "archives/partial"] {
            fs::create_dir_all(state.join(name)).with_context(|| state.display().to_string())?;
        }
        let source = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian";
        fs::write(state.join("sources.list"), format!("{source} {release} main\n")).context("write a list for apt")?;
        let state = state.display();
        let options = [
            format!("Dir::Etc::SourceList={state}/sources.list"),
            "Dir::Etc::SourceParts=/dev/null".to_owned(),
            format!("Dir::State::Lists={state}/lists"),
            format!("Dir::Cache={state}"),
            format!("APT::Architecture={}", architecture.name()),
            format!("APT::Architectures={}", architecture.name()),
            "APT::Sandbox::User=root".to_owned(),
        ];
        let options = options.into_iter().flat_map(|option| ["-o".to_owned(), option]).collect();
        Ok(Apt { directory: directory.to_owned(), options })
    }

    fn step(&self, workspace: &Workspace, program: &str, arguments: &[&str]) -> Result<Step> {
        let mut words: Vec<&str> = self.options.iter().map(String::as_str).collect();
        words.extend(arguments);
        Ok(Step::program(workspace, &arguments.join(" "), program, &words).directory(&self.directory))
    }

    fn unpack(&self, workspace: &Workspace, name: &str, to: &Path) -> Result<()> {
        self.step(workspace, "apt-get", &["download", "-qq", name])?.run()?;
        let package = only(&self.directory, |file| file.ends_with(".deb"))?;
        let unpack = [OsStr::new("-x"), package.as_os_str(), to.as_os_str()];
        Step::program(workspace, &format!("unpack {name}"), "dpkg-deb", &unpack).run()?;
        fs::remove_file(&package).with_context(|| package.display().to_string())
    }

    /// The first package that this one depends on.
    fn dependency(&self, package: &str) -> Result<String> {
        let output = Command::new("apt-cache").args(&self.options).args(["depends", package]).output();
        let output = String::from_utf8(output.context("cannot start apt-cache")?.stdout).context("apt-cache")?;
        let name = output.lines().find_map(|line| line.trim().strip_prefix("Depends: "));
        name.map(str::to_owned).with_context(|| format!("{package} depends on nothing: {output}"))
    }
}

/// The only file of the directory with such a name.
fn only(directory: &Path, is_it: impl Fn(&str) -> bool) -> Result<PathBuf> {
    let files = fs::read_dir(directory).with_context(|| directory.display().to_string())?;
    let mut files = files.flatten().filter(|file| is_it(&file.file_name().to_string_lossy()));
    let file = files.next().with_context(|| format!("{}: a file is missing", directory.display()))?;
    ensure!(files.next().is_none(), "{}: there are several such files", directory.display());
    Ok(file.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_loaded_after_those_they_need() {
        let list = "kernel/fs/ext4/ext4.ko: kernel/fs/jbd2/jbd2.ko kernel/lib/crc16.ko\n\
                    kernel/fs/jbd2/jbd2.ko:\nkernel/lib/crc16.ko:\n\
                    kernel/arch/x86/crypto/crc32c-intel.ko.xz:\n";
        let expected = [
            "kernel/arch/x86/crypto/crc32c-intel.ko.xz",
            "kernel/lib/crc16.ko",
            "kernel/fs/jbd2/jbd2.ko",
            "kernel/fs/ext4/ext4.ko",
        ];
        assert_eq!(in_order(list, &["crc32c_intel", "ext4", "fuse"]), expected);
    }
}
