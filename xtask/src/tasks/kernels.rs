//! `cargo xtask e2e --lane kernels`: runs the tests of devices on packaged kernels of Debian, each in an emulator.
//!
//! The guest boots the kernel with the modules that the tests need, and has this host's files read-only. So tests,
//! programs and tools have the same paths there as here; only `/tmp` is a disk of its own.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::directory::create_empty_directory;
use crate::run::Step;
use crate::tasks::tools::utf8;
use crate::tasks::{build, packages};
use crate::workspace::Workspace;

/// Releases of Debian, each with the version of its kernel: 6.1 forgets the requests of a dead agent, 6.12 sends them
/// again.
const RELEASES: [(&str, &str); 2] = [("bookworm", "6.1"), ("trixie", "6.12")];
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
const PACKAGES: [(&str, &str); 4] =
    [("qemu-system-x86_64", "qemu-system-x86"), ("busybox", "busybox-static"), ("cpio", "cpio"), ("depmod", "kmod")];
/// The last line of a guest whose tests have passed.
const PASSED: &str = "the tests have passed on this kernel";
/// Emulation is slow, and a guest that hangs must end.
const MINUTES_MAX: &str = "60m";
/// Tests of devices that need no server, and the differential test of shares. An emulated processor is too slow for the rest.
const TESTS: [&str; 4] = ["differential", "outlives", "was_taken_over", "without_any_storage_node"];

pub fn run(workspace: &Workspace) -> Result<()> {
    packages::install_these(workspace, &PACKAGES)?;
    packages::install(workspace)?;
    let tests = test_program(workspace)?;
    for (release, version) in RELEASES {
        let directory = workspace.target.join("kernels").join(release);
        fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        let kernel = Kernel::fetch(workspace, &directory, release)?;
        ensure!(kernel.version.starts_with(version), "{release} has Linux {}, not {version}", kernel.version);
        kernel.boot(workspace, &directory, &tests)?;
    }
    Ok(())
}

/// Builds the tests of devices; returns the path of their program.
fn test_program(workspace: &Workspace) -> Result<PathBuf> {
    build::programs_and_tests(workspace)?;
    let artifacts = build::artifacts(workspace, build::PROGRAMS_AND_TESTS)?;
    let tests = artifacts.into_iter().find(|artifact| artifact.name == "device");
    Ok(tests.context("cargo names no program with the tests of devices")?.last_file)
}

struct Kernel {
    version: String,
    image: PathBuf,
    modules: PathBuf,
}

impl Kernel {
    /// Downloads the package of the release's present kernel, and unpacks it.
    fn fetch(workspace: &Workspace, directory: &Path, release: &str) -> Result<Kernel> {
        let unpacked = directory.join("package");
        if !unpacked.join("boot").is_dir() {
            let apt = Apt::new(directory, release)?;
            apt.step(workspace, "apt-get", &["update", "-qq"])?.run()?;
            let name = apt.dependency("linux-image-amd64")?;
            apt.step(workspace, "apt-get", &["download", "-qq", &name])?.run()?;
            let package = only(directory, |file| file.ends_with(".deb"))?;
            let unpack = [OsStr::new("-x"), package.as_os_str(), unpacked.as_os_str()];
            Step::program(workspace, &format!("unpack {name}"), "dpkg-deb", &unpack).run()?;
            fs::remove_file(&package).with_context(|| package.display().to_string())?;
        }
        let image = only(&unpacked.join("boot"), |file| file.starts_with("vmlinuz-"))?;
        let image_name = image.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let version = image_name.trim_start_matches("vmlinuz-").to_owned();
        // Debian 13 has no directories outside of /usr.
        let base = if unpacked.join("usr/lib/modules").is_dir() { unpacked.join("usr") } else { unpacked };
        let arguments = [OsStr::new("-b"), base.as_os_str(), OsStr::new(&version)];
        Step::program(workspace, "list the modules of the kernel", "depmod", &arguments).run()?;
        Ok(Kernel { modules: base.join("lib/modules").join(&version), version, image })
    }

    /// Boots the guest, which runs the tests and shuts down.
    fn boot(&self, workspace: &Workspace, directory: &Path, tests: &Path) -> Result<()> {
        let (initial, disk, log) = (directory.join("initial.cpio"), directory.join("disk"), directory.join("log"));
        self.pack(workspace, &directory.join("initial"), &initial)?;
        fs::write(directory.join("run"), script(&workspace.root, tests)).context("write the script of the guest")?;
        let file = fs::File::create(&disk).with_context(|| disk.display().to_string())?;
        file.set_len(16 << 30).with_context(|| disk.display().to_string())?;
        let format = [OsStr::new("-q"), disk.as_os_str()];
        Step::program(workspace, "format the disk of the guest", "mkfs.ext4", &format).run()?;
        let command_line = format!(
            "console=ttyS0 panic=-1 loglevel=2 mitigations=off holdfast_run={}",
            directory.join("run").display()
        );
        let drive = format!("file={},format=raw,if=virtio,cache=unsafe", disk.display());
        let emulator = [
            MINUTES_MAX,
            "qemu-system-x86_64",
            "-accel",
            "tcg,thread=multi",
            "-cpu",
            "max",
            "-smp",
            "2",
            "-m",
            "4096",
            "-nographic",
            "-nodefaults",
            "-no-reboot",
            "-serial",
            "stdio",
            "-kernel",
            utf8(&self.image)?,
            "-initrd",
            utf8(&initial)?,
            "-append",
            &command_line,
            "-drive",
            &drive,
            "-virtfs",
            "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap",
        ];
        let output = fs::File::create(&log).with_context(|| log.display().to_string())?;
        let title = format!("tests on Linux {}", self.version);
        Step::program(workspace, &title, "timeout", &emulator).stdout_to(output).run()?;
        fs::remove_file(&disk).with_context(|| disk.display().to_string())?;
        let output = String::from_utf8_lossy(&fs::read(&log).with_context(|| log.display().to_string())?).into_owned();
        let results = output.lines().filter(|line| line.starts_with("test ") || line.contains("longest pause"));
        results.for_each(|line| eprintln!("   {}", line.trim_end()));
        if !output.contains(PASSED) {
            bail!("tests failed on Linux {}: see {}", self.version, log.display());
        }
        Ok(())
    }

    /// Packs the first file system of the guest: the modules and a script that loads them and changes to this host's
    /// files.
    fn pack(&self, workspace: &Workspace, root: &Path, archive: &Path) -> Result<()> {
        create_empty_directory(root)?;
        for name in ["bin", "modules", "proc", "sys", "dev", "host"] {
            fs::create_dir_all(root.join(name)).with_context(|| root.display().to_string())?;
        }
        fs::copy("/bin/busybox", root.join("bin/busybox")).context("/bin/busybox")?;
        let list = self.modules.join("modules.dep");
        let list = fs::read_to_string(&list).with_context(|| list.display().to_string())?;
        let mut init = INIT_BEGIN.to_owned();
        for (number, file) in in_order(&list, &MODULES).into_iter().enumerate() {
            let name = format!("{number:02}.ko");
            let from = self.modules.join(&file);
            if file.ends_with(".xz") {
                let output = fs::File::create(root.join("modules").join(&name)).context("create a module's file")?;
                let unpacked = Command::new("xz").args(["-dc", utf8(&from)?]).stdout(output).status();
                ensure!(unpacked.context("cannot start xz")?.success(), "unpack {file}");
            } else {
                fs::copy(&from, root.join("modules").join(&name)).with_context(|| from.display().to_string())?;
            }
            init += &format!("$b insmod /modules/{name} || echo 'failed to load {file}'\n");
        }
        init += INIT_END;
        let path = root.join("init");
        fs::write(&path, init).and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))?;
        let pack = format!("cd '{}' && find . | cpio --quiet -o -H newc > '{}'", root.display(), archive.display());
        Step::program(workspace, "pack the modules", "sh", &["-c", &pack]).run()
    }
}

const INIT_BEGIN: &str = "#!/bin/busybox sh
b=/bin/busybox
$b mount -t proc proc /proc; $b mount -t sysfs sys /sys; $b mount -t devtmpfs dev /dev
";
const INIT_END: &str = r#"$b mount -t 9p -o trans=virtio,version=9p2000.L,ro,msize=524288,cache=loose host /host
for directory in proc sys dev; do $b mount --move /$directory /host/$directory; done
$b mount -t tmpfs tmpfs /host/run
exec $b switch_root /host /bin/bash "$holdfast_run"
"#;

/// What the guest runs once it has this host's files. The tests have a network namespace of their own, as a pod does.
fn script(root: &Path, tests: &Path) -> String {
    let selected = TESTS.join(" ");
    format!(
        "export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp HOLDFAST_EMULATED=1 RUST_BACKTRACE=0
mount /dev/vda /tmp
cd '{}'
unshare --net sh -c 'ip link set lo up && exec \"$@\"' - '{}' --test-threads 1 --nocapture {selected} 2>&1 && echo '{PASSED}'
sync
echo o > /proc/sysrq-trigger
sleep 60
",
        root.join("ctl").display(),
        tests.display()
    )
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
    fn new(directory: &Path, release: &str) -> Result<Apt> {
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
