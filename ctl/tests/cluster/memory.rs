//! The memory of storage nodes, as the kernel reports it.

use std::fs;

use crate::harness::{Cluster, wait_for};
use crate::nbd::{self, WRITE};

const WRITE_BYTES: u32 = 1 << 20;
const WRITES: u64 = 32;
/// Less than the log keeps of these writes, and more than the parts of huge pages that an idle node cannot give back.
const GROWTH_MIB: u64 = 24;

/// The first word after this name in `/proc/PID/status`, as a number.
fn status_of(pid: u32, name: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    value.unwrap_or_else(|| panic!("the status has no {name} {status}"))
}

/// Whether the kernel provides huge pages depends on its settings and its free memory, so only the request is checked.
fn asks_for_huge_pages(pid: u32) -> bool {
    let mappings = fs::read_to_string(format!("/proc/{pid}/smaps")).expect("the process runs");
    let is_advised = |line: &str| line.starts_with("VmFlags:") && line.split(' ').any(|flag| flag == "hg");
    mappings.lines().any(is_advised) && status_of(pid, "THP_enabled:") == 1
}

#[test]
fn a_node_asks_for_huge_pages_during_long_writes_and_gives_their_memory_back() {
    let page_bytes = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size");
    let kernel_suits = page_bytes.is_ok_and(|bytes| bytes.trim() == "2097152");
    write_and_rest(&Cluster::start(&[]), kernel_suits);
}

#[test]
fn a_node_asks_for_no_huge_pages_if_they_are_switched_off() {
    write_and_rest(&Cluster::start_with_disks("512MiB", &[], &[("HOLDFAST_NO_HUGE_PAGES", "Yes")]), false);
}

fn write_and_rest(cluster: &Cluster, expects_huge_pages: bool) {
    cluster.must(&["volume", "create", "v", "--size", "32MiB"]);
    let (mut sender, mut receiver) = nbd::connect(&cluster.attach("v", "default", &[])).expect("the agent listens");
    let pids: Vec<u32> = cluster.nodes().iter().map(|node| cluster.pid(node)).collect();
    let data = vec![7; WRITE_BYTES as usize];
    let mut write_all = || {
        for number in 0..WRITES {
            let offset = number * u64::from(WRITE_BYTES);
            sender.send(WRITE, 0, number, offset, WRITE_BYTES, &data).expect("the agent reads");
            assert_eq!(receiver.reply().expect("a reply").error, 0);
        }
    };
    let anonymous_mib = |pid| status_of(pid, "RssAnon:") >> 10;
    let before: Vec<(u32, u64)> = pids.iter().map(|pid| (*pid, anonymous_mib(*pid))).collect();
    let all_are = |is_large: bool, asks: bool| {
        let state_of = |(pid, mib): &(u32, u64)| (anonymous_mib(*pid) > mib + GROWTH_MIB, asks_for_huge_pages(*pid));
        before.iter().all(|node| state_of(node) == (is_large, asks)).then_some(())
    };
    wait_for("each node has grown, and asks for huge pages as expected", || {
        write_all();
        all_are(true, expects_huge_pages)
    });
    wait_for("the idle nodes give the memory back, and ask for no more huge pages", || all_are(false, false));
}
