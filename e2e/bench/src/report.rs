//! The results as a table and as JSON.

use std::fmt;

use serde_json::{Value, json};

use crate::fio::Measurement;
use crate::jobs::{DEVICE_MUST, Job};
use crate::processes::Usage;

/// Names of targets. The baseline runs the build to compare with, or the volume that is not encrypted.
pub const BASELINE: &str = "baseline";
pub const SOCKET: &str = "volume, socket";
pub const DEVICE: &str = "volume, device";
pub const MOUNTED: &str = "volume, ext4";
pub const ENCRYPTED: &str = "encrypted";

/// Whether a figure has reached its bound.
pub fn verdict(holds: bool) -> &'static str {
    if holds { "ok" } else { "MISSED" }
}

/// The ratio to a peer that a figure has to reach.
#[derive(Clone, Copy)]
pub enum Must {
    AtLeast(f64),
    AtMost(f64),
    None,
}

impl Must {
    pub fn judge(self, ratio: f64) -> String {
        match self {
            Must::AtLeast(bound) => format!("at least {bound}: {}", verdict(ratio >= bound)),
            Must::AtMost(bound) => format!("at most {bound}: {}", verdict(ratio <= bound)),
            Must::None => String::new(),
        }
    }
}

/// A figure of a service, another one, and their ratio.
pub fn print_row(work: &str, [own, other]: [f64; 2], judgement: &str) {
    println!("{work:52}{own:10.2}{other:10.2}{:7.2}  {judgement}", own / other);
}

/// One job on one target: the run with the median rate.
pub struct Measured {
    pub job: &'static Job,
    pub target: &'static str,
    pub result: Measurement,
    pub used: Usage,
}

/// Transactions per second of pgbench.
pub struct Transactions {
    pub clients: u32,
    pub local: f64,
    pub volume: f64,
    /// On a volume of the build of `--baseline`.
    pub baseline: Option<f64>,
}

/// All results, in the order of the jobs. For each job, the local disk comes first.
#[derive(Default)]
pub struct Report {
    pub measured: Vec<Measured>,
    pub transactions: Vec<Transactions>,
    /// Resident memory in MiB by process, after the last job.
    pub memory: Vec<(String, f64)>,
}

impl Measured {
    /// Processor time of the whole host, in seconds per 1,000 operations.
    fn cpu(&self) -> f64 {
        self.per_operation(self.used.host * 1000.0)
    }

    /// Processor time of the target's own processes, in seconds per 1,000 operations.
    fn own_cpu(&self) -> f64 {
        self.per_operation(self.used.own * 1000.0)
    }

    fn wake_ups(&self) -> f64 {
        self.per_operation((self.used.wake_ups + self.result.switches) as f64)
    }

    fn per_operation(&self, total: f64) -> f64 {
        total / self.result.operations.max(1) as f64
    }
}

impl Report {
    pub fn json(&self) -> Value {
        let rows: Vec<Value> = self.measured.iter().map(|row| self.row_json(row)).collect();
        let memory: Vec<Value> = self.memory.iter().map(|(name, mib)| json!({"process": name, "mib": mib})).collect();
        let pgbench = |row: &Transactions| json!({"clients": row.clients, "localTps": row.local, "volumeTps": row.volume, "baselineTps": row.baseline});
        json!({"rows": rows, "pgbench": self.transactions.iter().map(pgbench).collect::<Vec<_>>(), "memory": memory})
    }

    fn row_json(&self, row: &Measured) -> Value {
        json!({
            "job": row.job.name,
            "target": row.target,
            "iops": row.result.rate,
            "bytesPerSecond": row.result.bytes_per_second,
            "p50Us": row.result.p50_us,
            "p99Us": row.result.p99_us,
            "cpuSecondsPer1000": row.cpu(),
            "ownCpuSecondsPer1000": row.own_cpu(),
            "wakeUps": row.wake_ups(),
            "ofLocalDisk": self.of_local(row),
            "ofBaseline": self.of(row, BASELINE),
            "must": self.musts(row).into_iter().map(|(must, holds)| json!({"must": must, "holds": holds})).collect::<Vec<_>>(),
        })
    }

    /// The rate relative to that of the first target, the local disk.
    fn of_local(&self, row: &Measured) -> f64 {
        self.of(row, self.measured[0].target).unwrap_or(f64::NAN)
    }

    /// The rate relative to that of another target, if it was measured.
    fn of(&self, row: &Measured, target: &str) -> Option<f64> {
        let other = self.measured.iter().find(|other| other.job.name == row.job.name && other.target == target)?;
        Some(row.result.rate / other.result.rate)
    }

    /// What the row must reach, and whether it does.
    fn musts(&self, row: &Measured) -> Vec<(String, bool)> {
        let Measured { job, result, .. } = row;
        match row.target {
            SOCKET => {
                let rate = (format!("{:.2} of local", job.must), self.of_local(row) >= job.must);
                let tail = job.tail_max.map(|max| (format!("p99 {max} x p50"), result.p99_us <= max * result.p50_us));
                let cpu = job.cpu_max.map(|max| (format!("CPU {max}"), row.cpu() <= max));
                [rate].into_iter().chain(tail).chain(cpu).collect()
            }
            DEVICE => {
                let holds = self.of(row, SOCKET).is_some_and(|ratio| ratio >= DEVICE_MUST);
                vec![(format!("{DEVICE_MUST} of the socket"), holds)]
            }
            _ => Vec::new(),
        }
    }

    fn cells(&self, row: &Measured, is_first: bool) -> [String; COLUMNS.len()] {
        let verdict = |(must, holds)| format!("{must}: {}", verdict(holds));
        [
            if is_first { row.job.name.to_owned() } else { String::new() },
            row.target.to_owned(),
            format!("{:.0}", row.result.rate),
            format!("{:.0}", row.result.bytes_per_second / 1e6),
            format!("{:.0}", row.result.p50_us),
            format!("{:.0}", row.result.p99_us),
            format!("{:.3}", row.cpu()),
            format!("{:.3}", row.own_cpu()),
            format!("{:.1}", row.wake_ups()),
            format!("{:.3}", self.of_local(row)),
            self.of(row, BASELINE).map_or("-".into(), |ratio| format!("{ratio:.2}")),
            self.musts(row).into_iter().map(verdict).collect::<Vec<_>>().join(", "),
        ]
    }
}

const COLUMNS: [&str; 12] = [
    "JOB",
    "TARGET",
    "IOPS",
    "MB/s",
    "p50 us",
    "p99 us",
    "CPU",
    "OWN CPU",
    "WAKE-UPS",
    "OF LOCAL",
    "OF BASELINE",
    "MUST",
];

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = vec![COLUMNS.map(str::to_owned)];
        lines.extend(self.measured.iter().map(|row| self.cells(row, row.target == self.measured[0].target)));
        let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..COLUMNS.len()).map(width).collect();
        for line in &lines {
            let cells = line.iter().zip(&widths).zip(COLUMNS).map(|((cell, width), column)| match column {
                "JOB" | "TARGET" | "MUST" => format!("{cell:width$}"),
                _ => format!("{cell:>width$}"),
            });
            writeln!(f, "{}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
        }
        writeln!(
            f,
            "\nCPU: processor seconds of the host per 1,000 operations, with the load; OWN CPU: of the target."
        )?;
        writeln!(
            f,
            "WAKE-UPS: of all threads of the host, per operation. A volume has three replicas on this one disk."
        )?;
        for Transactions { clients, local, volume, baseline } in &self.transactions {
            let ratio = volume / local;
            writeln!(
                f,
                "pgbench with {clients} at a time: {volume:.0} transactions per second, {ratio:.2} of the local disk"
            )?;
            if let Some(baseline) = baseline {
                writeln!(f, "  {:.2} of the baseline", volume / baseline)?;
            }
        }
        writeln!(f, "Resident memory after the last job:")?;
        self.memory.iter().try_for_each(|(name, mib)| writeln!(f, "  {name:20} {mib:6.0} MiB"))
    }
}
