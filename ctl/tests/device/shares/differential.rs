//! Seeded calls through two mounts of a share, each compared with the same call on one local ext4.
//!
//! The hosts take turns, and hand the files over in one of the ways that the guide names. Meanwhile servers and agents are
//! killed. `HOLDFAST_SEEDS` selects other seeds.

mod calls;
mod side;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use holdfast_testkit_random::Prng;

use self::calls::Call;
use self::side::{HandOver, Side};
use super::{AGENTS, Share};
use crate::world::{end_processes, host};

const TURNS: u64 = 100;
const CALLS_PER_TURN_MAX: u64 = 20;
/// A supervisor gives up after six deaths in a minute.
const KILL_INTERVAL_MIN: Duration = Duration::from_secs(13);

/// The mount of an ext4 file system in a file.
struct LocalExt4(PathBuf);

impl LocalExt4 {
    fn mount(directory: PathBuf) -> LocalExt4 {
        let image = directory.with_extension("image");
        File::create(&image).unwrap().set_len(128 << 20).unwrap();
        fs::create_dir(&directory).unwrap();
        host("mkfs.ext4", &["-q", "-b", "4096", image.to_str().unwrap()]);
        host("mount", &["-o", "loop,barrier=0", image.to_str().unwrap(), directory.to_str().unwrap()]);
        LocalExt4(directory)
    }
}

impl Drop for LocalExt4 {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn two_hosts_get_the_results_of_one_local_ext4_needs_root_needs_fuse_needs_mkfs() {
    let share = Share::new("256Mi");
    let ext4 = LocalExt4::mount(share.cluster.dir().join("local"));
    let mut killed_at: [Option<Instant>; 4] = [None; 4];
    let last_seed = if std::env::var_os("HOLDFAST_EMULATED").is_some() { 4 } else { 12 };
    holdfast_testkit_seeds::for_each_seed(1..=last_seed, |seed| {
        let prng = &mut Prng::new(seed);
        let name = seed.to_string();
        let mut local = Side::new([ext4.0.join(&name), ext4.0.join(&name)]);
        let mut shared = Side::new(share.paths(&name));
        let victim = seed as usize % killed_at.len();
        let killing_turn = prng.below(TURNS);
        let mut log = Vec::new();
        thread::scope(|scope| {
            for turn in 0..TURNS {
                if turn == killing_turn && killed_at[victim].is_none_or(|at| at.elapsed() > KILL_INTERVAL_MIN) {
                    killed_at[victim] = Some(Instant::now());
                    scope.spawn(|| kill(&share, victim));
                }
                take_turn(prng, &mut local, &mut shared, &mut log);
            }
        });
        for host in 0..AGENTS.len() {
            assert!(shared.files(host) == local.files(host), "{}\nhost {host} has other files", log.join("\n"));
        }
        local.remove();
        shared.remove();
    });
    share.check_file_system();
}

fn take_turn(prng: &mut Prng, local: &mut Side, shared: &mut Side, log: &mut Vec<String>) {
    let host = prng.index(AGENTS.len());
    let hand_over = *prng.pick(&[HandOver::Close, HandOver::Rename, HandOver::Flock, HandOver::RecordLock]);
    log.push(format!("host {host}, {hand_over:?}"));
    local.begin_turn(host, hand_over);
    shared.begin_turn(host, hand_over);
    for _ in 0..prng.between(1, CALLS_PER_TURN_MAX) {
        let call = Call::choose(prng, &local.open_sizes());
        let expected = local.make(&call).map_err(|error| error.to_string());
        let result = shared.make(&call).map_err(|error| error.to_string());
        log.push(format!("  {call:?}: {expected:?}"));
        assert!(result == expected, "{}\nbut the share gives {result:?}", log.join("\n"));
    }
    local.end_turn();
    shared.end_turn();
}

fn kill(share: &Share, victim: usize) {
    match AGENTS.get(victim) {
        Some(agent) => share.kill("agent", "--holder", agent),
        None if victim == AGENTS.len() => share.kill_server(),
        None => {
            let mut processes = share.host_of_server();
            processes.retain(|process| process.subcommand() != "supervise");
            end_processes(&processes, libc::SIGKILL);
        }
    }
}
