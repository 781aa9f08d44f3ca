//! The jobs to measure, and what a volume with three replicas on one disk must reach in each.

/// Whether a job reads or writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Read,
    Write,
}

/// A job. Small blocks are accessed at random, large ones in sequence.
#[derive(Debug)]
pub struct Job {
    pub name: &'static str,
    pub direction: Direction,
    /// Value of fio's option `--rw`.
    pub pattern: &'static str,
    pub block_kib: u32,
    pub depth: u32,
    /// The least rate, relative to that of the local disk.
    pub must: f64,
    /// The most processor time of the host, in seconds per 1,000 operations.
    pub cpu_max: Option<f64>,
    /// The most that the 99th percentile of the latency may be, relative to the median.
    pub tail_max: Option<f64>,
}

/// The least rate of a device, relative to that of the socket.
pub const DEVICE_MUST: f64 = 0.85;

const fn random(name: &'static str, direction: Direction, depth: u32, must: f64) -> Job {
    let pattern = if matches!(direction, Direction::Read) { "randread" } else { "randwrite" };
    Job { name, direction, pattern, block_kib: 4, depth, must, cpu_max: None, tail_max: None }
}

const fn sequential(name: &'static str, direction: Direction, must: f64, cpu_max: f64) -> Job {
    let pattern = if matches!(direction, Direction::Read) { "read" } else { "write" };
    Job { name, direction, pattern, block_kib: 1024, depth: 8, must, cpu_max: Some(cpu_max), tail_max: None }
}

pub const JOBS: [Job; 6] = [
    Job { tail_max: Some(4.0), ..random("write 4k QD1", Direction::Write, 1, 0.25) },
    Job { cpu_max: Some(0.15), tail_max: Some(3.0), ..random("write 4k QD32", Direction::Write, 32, 0.35) },
    random("read 4k QD1", Direction::Read, 1, 0.3),
    random("read 4k QD32", Direction::Read, 32, 0.4),
    // Three replicas share the disk.
    sequential("write 1M sequential QD8", Direction::Write, 0.95 / 3.0, 5.0),
    sequential("read 1M sequential QD8", Direction::Read, 0.8, 1.5),
];
