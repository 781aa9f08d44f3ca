//! What everyday work costs on a share: calls to its server, commits of its journal, and the delay for a reader.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_testkit_cluster::Cluster;

use super::{Options, new_directory, processes_of_shares};
use crate::processes::output;
use crate::report::verdict;
use crate::turns::in_turn;

const FILES: u32 = 400;
const FILES_PER_DIRECTORY: u32 = 20;
const FILE_BYTES: usize = 6000;
const WEB_REQUESTS: u32 = 20;
/// So long that each request has to renew the leases.
const BETWEEN_WEB_REQUESTS: Duration = Duration::from_millis(300);

/// `mounts` are those of two hosts, and `volume` is that of ext4 on another volume.
pub(super) fn run(cluster: &Cluster, mounts: [&Path; 2], volume: &Path, options: &Options<'_>) -> Result<()> {
    let archive = options.dir.join("files.tar");
    pack(&new_directory(volume)?, &archive)?;
    let unpack =
        |directory: &Path| output(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(directory)).map(drop);
    let site = new_directory(mounts[0])?;
    println!();
    let commits_before = commits(cluster)?;
    unpack(&site)?;
    print("Commits for each unpacked file", (commits(cluster)? - commits_before) / f64::from(FILES), 2.3);

    web_request(&site)?;
    let calls_before = calls(cluster)?;
    for _ in 0..WEB_REQUESTS {
        thread::sleep(BETWEEN_WEB_REQUESTS);
        web_request(&site)?;
    }
    let calls = (calls(cluster)? - calls_before) / f64::from(WEB_REQUESTS);
    print("Calls for 200 hot stats, 100 missing names and 50 opens", calls, 55.0);

    let length = Duration::from_secs(options.seconds.into());
    let read = |busy: &PathBuf| read_seconds(&site.join(path_of(0)), length, || unpack(busy));
    let seconds =
        in_turn(&[new_directory(mounts[1])?, new_directory(volume)?], options.turns, read, |seconds| *seconds)?;
    let title =
        format!("A cached read beside unpacking on the share ({:.0} µs), to one on another volume", seconds[0] * 1e6);
    print(&title, seconds[0] / seconds[1], 2.0);
    Ok(())
}

fn print(title: &str, figure: f64, must: f64) {
    println!("{title}: {figure:.2}; must {must}: {}", verdict(figure <= must));
}

fn path_of(number: u32) -> String {
    format!("vendor/p{}/src/f{number}.php", number / FILES_PER_DIRECTORY)
}

/// The archive has no entries for the directories.
fn pack(directory: &Path, archive: &Path) -> Result<()> {
    for path in (0..FILES).map(|number| directory.join(path_of(number))) {
        fs::create_dir_all(path.parent().expect("it is below the directory"))?;
        fs::write(path, [b'x'; FILE_BYTES])?;
    }
    output(Command::new("tar").arg("-cf").arg(archive).arg("-C").arg(directory).args((0..FILES).map(path_of))).map(drop)
}

fn web_request(site: &Path) -> Result<()> {
    let paths = |count| (0..count).map(|number| site.join(path_of(number)));
    ensure!(paths(200).all(|path| path.exists()) && !paths(100).any(|path| path.with_extension("inc").exists()));
    Ok(paths(50).try_for_each(|path| fs::read(path).map(drop))?)
}

/// The mean time to open, read and close a file while another thread repeats some work.
fn read_seconds(file: &Path, length: Duration, work: impl Fn() -> Result<()> + Sync) -> Result<f64> {
    let has_to_stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let worker =
            scope.spawn(|| (0..).take_while(|_| !has_to_stop.load(Ordering::Relaxed)).try_for_each(|_| work()));
        let started = Instant::now();
        let reads =
            (1u32..).take_while(|_| started.elapsed() < length).try_fold(0, |_, count| fs::read(file).map(|_| count));
        let seconds = started.elapsed().as_secs_f64();
        has_to_stop.store(true, Ordering::Relaxed);
        worker.join().expect("it does not panic")?;
        Ok(seconds / f64::from(reads?))
    })
}

/// The calls that all servers have answered.
fn calls(cluster: &Cluster) -> Result<f64> {
    let page = cluster.metrics_of_servers()?;
    let series = page.lines().filter(|line| line.starts_with("holdfast_service_requests_total{"));
    let calls: f64 = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum();
    ensure!(calls > 0.0, "no server counts calls");
    Ok(calls)
}

/// The transactions of the share's journal, as the kernel counts them.
fn commits(cluster: &Cluster) -> Result<f64> {
    let server = processes_of_shares(cluster).into_iter().find(|process| process.has_option("--name", "share"));
    let descriptors = fs::read_dir(format!("/proc/{}/fd", server.context("the share has no process")?.pid))?;
    let records = descriptors
        .flatten()
        .map(|entry| entry.path())
        .find(|link| fs::read_link(link).is_ok_and(|path| path.ends_with("sessions")));
    let device = fs::metadata(records.context("the share is not mounted")?)?.dev();
    let name = fs::read_link(format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device)))?;
    let figures =
        fs::read_to_string(format!("/proc/fs/jbd2/{}-8/info", name.file_name().unwrap_or_default().display()))?;
    Ok(figures.split(' ').next().unwrap_or_default().parse()?)
}
