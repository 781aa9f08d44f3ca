//! Health probes and metrics of an agent. They show what the agent's own control socket reports. A separate thread
//! serves them, so that I/O never waits for a probe.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_attach_control::{ANSWER_BYTES_MAX, AgentStatus, CONTROL_VERSION, ShareStatus, VolumeState, VolumeStatus};
use holdfast_types::block::Latencies;
use holdfast_wire_api::http::{Distribution, Labels, Page, Source};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

/// The agent's event loop answers a status request in its next turn. A turn takes milliseconds.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

pub struct AgentSource {
    control: PathBuf,
    /// The previous agent no longer answers at the control socket.
    predecessor_ended: AtomicBool,
    /// This agent has answered before. Until its first answer it enrols or starts; if that fails, its process exits
    /// without the help of a probe.
    has_answered: AtomicBool,
}

/// # Errors
/// The address cannot be listened on.
pub fn begin(address: SocketAddr, control: PathBuf) -> Result<Arc<AgentSource>> {
    let source = Arc::new(AgentSource {
        control,
        predecessor_ended: AtomicBool::new(false),
        has_answered: AtomicBool::new(false),
    });
    holdfast_daemon_process::probes::serve(address, Arc::clone(&source))?;
    Ok(source)
}

impl AgentSource {
    /// Call this once the previous agent of this host has ended. Until then, probes and metrics report that it still
    /// serves.
    pub fn set_predecessor_ended(&self) {
        self.predecessor_ended.store(true, Ordering::Relaxed);
    }

    async fn status(&self) -> Result<AgentStatus> {
        ensure!(self.predecessor_ended.load(Ordering::Relaxed), "the previous agent of this host is still running");
        let exchange = async {
            let mut stream = UnixStream::connect(&self.control).await?;
            let command = format!("{{\"version\":{CONTROL_VERSION},\"command\":\"status\"}}\n");
            stream.write_all(command.as_bytes()).await?;
            let mut line = String::new();
            BufReader::new(stream.take(ANSWER_BYTES_MAX)).read_line(&mut line).await?;
            ensure!(line.ends_with('\n'), "the agent closed the connection");
            Ok(holdfast_attach_control::parse_answer(&line)?)
        };
        tokio::time::timeout(ANSWER_WITHIN, exchange).await.context("the agent does not answer")?
    }
}

impl Source for AgentSource {
    async fn health(&self) -> Result<(), String> {
        match self.status().await {
            Ok(_) => self.has_answered.store(true, Ordering::Relaxed),
            Err(error) if self.has_answered.load(Ordering::Relaxed) => return Err(format!("{error:#}")),
            Err(_) => {}
        }
        Ok(())
    }

    /// Ready means that this agent and a keeper both have the descriptors of all devices. Then either of them can be
    /// replaced without the loss of a device.
    async fn readiness(&self) -> Result<(), String> {
        let status = self.status().await.map_err(|error| format!("{error:#}"))?;
        if status.has_keeper {
            Ok(())
        } else {
            Err("no keeper answers: if this agent ends, its devices are lost".into())
        }
    }

    async fn metrics(&self) -> Page {
        match self.status().await {
            Ok(status) => page(&status),
            Err(_) => Page::new(),
        }
    }
}

fn page(AgentStatus { has_keeper, volumes, shares }: &AgentStatus) -> Page {
    let of = |volume: &VolumeStatus| -> Labels { vec![("volume", volume.volume.to_string())] };
    let mut page = Page::new();
    let build = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
    page.gauge("holdfast_agent_build_info", "Version of the agent; the value is always 1", [(build, 1.0)]);
    page.gauge("holdfast_agent_volumes", "Volumes of the agent, in any state", [(Labels::new(), volumes.len() as f64)]);
    let has_keeper = f64::from(u8::from(*has_keeper));
    let help =
        "Whether a keeper stores the file descriptors of all devices, so that they survive a restart of the agent";
    page.gauge("holdfast_agent_has_keeper", help, [(Labels::new(), has_keeper)]);
    let states = volumes.iter().flat_map(|volume| {
        STATES.iter().map(move |(state, name)| {
            let mut labels = of(volume);
            labels.push(("state", (*name).to_owned()));
            (labels, f64::from(u8::from(volume.state == *state)))
        })
    });
    page.gauge("holdfast_agent_volume_state", "1 for the state of the volume, 0 for all other states", states);
    type Gauge = (&'static str, &'static str, fn(&VolumeStatus) -> f64);
    let gauges: [Gauge; 5] = [
        ("holdfast_agent_outstanding_requests", "Requests that wait for an answer", |v| v.outstanding as f64),
        (
            "holdfast_agent_waiting_seconds",
            "Time that the oldest request has waited for an answer; 0 if none waits",
            |v| v.waiting_ms as f64 / 1e3,
        ),
        ("holdfast_agent_longest_wait_seconds", "Longest time without an answer while requests waited", |v| {
            v.longest_gap_ms as f64 / 1e3
        }),
        ("holdfast_agent_nodes_connected", "Connected storage nodes that have a replica of the volume", |v| {
            v.nodes.iter().filter(|node| node.connected).count() as f64
        }),
        ("holdfast_agent_has_leader", "Whether the agent knows the leader of the volume", |v| {
            f64::from(u8::from(v.leader.is_some()))
        }),
    ];
    for (name, help, value) in gauges {
        page.gauge(name, help, volumes.iter().map(|volume| (of(volume), value(volume))));
    }
    let took = volumes.iter().map(|volume| {
        let bounds = Latencies::bounds().map(|bound| bound.map_or(f64::INFINITY, |bound| bound.as_secs_f64()));
        let buckets = bounds.zip(volume.latency_counts.iter().copied()).collect();
        (of(volume), Distribution { sum: volume.latency_sum_us as f64 / 1e6, buckets })
    });
    page.histogram("holdfast_agent_request_duration_seconds", "Time from a request of the device to its answer", took);
    type Counter = (&'static str, &'static str, fn(&VolumeStatus) -> u64);
    let counters: [Counter; 4] = [
        ("holdfast_agent_requests", "Requests received from the device", |v| v.requests),
        ("holdfast_agent_read_bytes", "Bytes read from the device", |v| v.read_bytes),
        ("holdfast_agent_written_bytes", "Bytes written to the device", |v| v.written_bytes),
        ("holdfast_agent_throttled_requests", "Requests delayed by the rate limits of the volume", |v| v.throttled),
    ];
    for (name, help, value) in counters {
        page.counter(name, help, volumes.iter().map(|volume| (of(volume), value(volume))));
    }
    let of_share = |share: &ShareStatus| -> Labels { vec![("volume", share.spec.volume.to_string())] };
    let connected = shares.iter().map(|share| (of_share(share), f64::from(u8::from(share.reason.is_none()))));
    page.gauge("holdfast_agent_share_connected", "Whether a server answers for a mounted share", connected);
    let waiting = shares.iter().map(|share| (of_share(share), share.waiting_calls as f64));
    page.gauge("holdfast_agent_share_waiting_calls", "Calls on a mounted share that wait for an answer", waiting);
    page
}

const STATES: [(VolumeState, &str); 6] = [
    (VolumeState::Attaching, "attaching"),
    (VolumeState::Attached, "attached"),
    (VolumeState::Detaching, "detaching"),
    (VolumeState::Fenced, "fenced"),
    (VolumeState::Refused, "refused"),
    (VolumeState::Failed, "failed"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_describes_every_metric() {
        let volume = serde_json::json!({
            "volume": "01010101-0101-0101-0101-010101010101", "state": "attached", "term": 1, "outstanding": 0,
            "waiting_ms": 0, "longest_gap_ms": 0, "latency_counts": vec![0; 20], "connections": 0, "requests": 0,
            "read_bytes": 0, "written_bytes": 0, "nodes": [],
        });
        let spec = serde_json::json!({ "volume": volume["volume"], "servers": [], "cache_ms": 0 });
        let share = serde_json::json!({ "spec": spec, "waiting_calls": 0, "unanswered_writes": 0 });
        let (volumes, shares) =
            (vec![serde_json::from_value(volume).unwrap()], vec![serde_json::from_value(share).unwrap()]);
        let text = page(&AgentStatus { has_keeper: true, volumes, shares }).text();
        let metrics = holdfast_testkit_released::reference::metrics(&text, include_str!("agent_metrics.rs"));
        holdfast_testkit_released::reference::check("metrics.md", "agent", &metrics);
    }
}
