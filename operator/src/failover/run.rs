//! Watches the Leases of kubelets, and runs rounds for the nodes that are silent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::runtime::WatchStreamExt as _;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, ResourceExt as _};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};

use super::attachments::Attachments;
use super::error::FailoverError;
use super::heartbeats::{Company, Heartbeats, Silence};
use super::observe::observe;
use super::plan::{Agent, Attachment, Observed, plan};
use super::storage::Presence;
use super::{act, kubelets};
use crate::context::Context;

const TICK: Duration = Duration::from_secs(1);
/// Some kubelet renews its Lease within this time. If none does, the connection of the watch may be dead.
const STALLED_AFTER: Duration = Duration::from_secs(12);
/// Limits of the parts of a round. An API server that takes longer is overloaded, and the next round tries again.
const OBSERVED_WITHIN: Duration = Duration::from_secs(15);
const CARRIED_OUT_WITHIN: Duration = Duration::from_secs(30);
/// Delay until the next round for a node that is not decided yet.
const ROUND_INTERVAL_UNDECIDED: Duration = Duration::from_secs(1);
/// Delay if it is still not decided after a minute, such as when only its kubelet hangs.
const ROUND_INTERVAL_LONG_SILENCE: Duration = Duration::from_secs(10);
const SHORT_SILENCE_MAX: Duration = Duration::from_secs(60);
/// Delay if nothing is left to do, or only a person can act.
const ROUND_INTERVAL_IDLE: Duration = Duration::from_secs(30);
/// Each probe of the kubelets lists all nodes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Rounds that run at the same time. Each holds the pods and volumes of one node in memory.
const ROUNDS_MAX: usize = 8;

/// The rounds of one Kubernetes node.
#[derive(Default)]
struct Node {
    is_busy: bool,
    next_at: Option<Instant>,
    /// Since when no storage node is connected to its agent.
    agent_silent_since: Option<Instant>,
    /// UIDs of pods that stay, and were reported.
    reported: BTreeSet<String>,
}

/// What a round passes to the next one.
struct Outcome {
    next_in: Duration,
    agent_is_silent: bool,
    reported: BTreeSet<String>,
}

/// Runs until the process ends.
pub async fn run(context: Arc<Context>) {
    let mut heartbeats = Heartbeats::new(Instant::now());
    let mut nodes: BTreeMap<String, Node> = BTreeMap::new();
    let mut rounds: JoinSet<(String, Option<Outcome>)> = JoinSet::new();
    let mut changes = watch(&context);
    let mut attachments = Attachments::default();
    let all_attachments: Api<VolumeAttachment> = Api::all(context.client.clone());
    let mut attachment_changes = watcher(all_attachments, watcher::Config::default()).default_backoff().boxed();
    let mut probes = JoinSet::new();
    let mut next_probe_at = Instant::now();
    let mut listed = BTreeSet::new();
    let mut heard_at = Instant::now();
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(change) = changes.next() => {
                heard_at = Instant::now();
                match change {
                    Ok(event) => on_event(&mut heartbeats, &mut listed, event),
                    Err(error) => {
                        tracing::warn!(%error, "the watch of the kubelets' Leases failed and is restarted");
                        heartbeats.on_gap(heard_at);
                    }
                }
            }
            Some(change) = attachment_changes.next() => match change {
                Ok(event) => attachments.on_event(event),
                Err(error) => tracing::warn!(%error, "the watch of VolumeAttachments failed and is restarted"),
            },
            Some(ended) = rounds.join_next() => match ended {
                Ok((kube_node, outcome)) => on_outcome(nodes.entry(kube_node).or_default(), outcome),
                // A bug, and it is unknown in which round. A second round for the same node does no harm.
                Err(error) => {
                    tracing::error!(%error, "a round for a silent Kubernetes node ended unexpectedly");
                    nodes.values_mut().for_each(|node| node.is_busy = false);
                }
            },
            Some(Ok(probe)) = probes.join_next() => match probe {
                Ok(probe) => heartbeats.on_probe(probe),
                Err(error) => tracing::warn!(%error, "failed to probe the kubelets; waiting for their Leases instead"),
            },
            _ = ticks.tick() => {
                let now = Instant::now();
                heartbeats.on_tick(now);
                if now.duration_since(heard_at) > STALLED_AFTER {
                    changes = watch(&context);
                    heard_at = now;
                }
                let silent = heartbeats.silent(now);
                let is_undecided = silent.iter().any(|silence| silence.company == Company::Unknown);
                if is_undecided && probes.is_empty() && now >= next_probe_at {
                    probes.spawn(kubelets::probe(context.client.clone()));
                    next_probe_at = now + PROBE_INTERVAL;
                }
                let silent = silent.into_iter().map(|silence| (silence.kube_node.clone(), silence));
                begin(&context, &mut nodes, silent.collect(), &attachments, &mut rounds);
            }
        }
    }
}

fn watch(context: &Context) -> BoxStream<'static, watcher::Result<Event<Lease>>> {
    let leases: Api<Lease> = Api::namespaced(context.client.clone(), act::LEASES);
    watcher(leases, watcher::Config::default()).default_backoff().boxed()
}

fn on_event(heartbeats: &mut Heartbeats, listed: &mut BTreeSet<String>, event: Event<Lease>) {
    match event {
        Event::Init => listed.clear(),
        Event::InitApply(lease) => {
            listed.insert(lease.name_any());
            heartbeats.on_lease(&lease.name_any(), &lease.spec.unwrap_or_default(), Instant::now());
        }
        Event::InitDone => heartbeats.on_listed(listed),
        Event::Apply(lease) => {
            heartbeats.on_lease(&lease.name_any(), &lease.spec.unwrap_or_default(), Instant::now());
        }
        Event::Delete(lease) => heartbeats.on_deleted(&lease.name_any()),
    }
}

fn on_outcome(node: &mut Node, outcome: Option<Outcome>) {
    node.is_busy = false;
    let Some(outcome) = outcome else {
        node.next_at = Some(Instant::now() + ROUND_INTERVAL_UNDECIDED);
        return;
    };
    node.next_at = Some(Instant::now() + outcome.next_in);
    node.agent_silent_since =
        node.agent_silent_since.or_else(|| Some(Instant::now())).filter(|_| outcome.agent_is_silent);
    node.reported = outcome.reported;
}

/// Starts the rounds that are due, those first that have waited longest.
fn begin(
    context: &Arc<Context>,
    nodes: &mut BTreeMap<String, Node>,
    mut silent: BTreeMap<String, Silence>,
    attachments: &Attachments,
    rounds: &mut JoinSet<(String, Option<Outcome>)>,
) {
    nodes.retain(|name, node| silent.contains_key(name) || node.is_busy);
    for name in silent.keys() {
        nodes.entry(name.clone()).or_default();
    }
    let now = Instant::now();
    let is_due = |node: &Node| !node.is_busy && node.next_at.is_none_or(|at| at <= now);
    let mut due: Vec<(&String, &mut Node)> = nodes.iter_mut().filter(|(_, node)| is_due(node)).collect();
    due.sort_by_key(|(_, node)| node.next_at);
    for (name, node) in due.into_iter().take(ROUNDS_MAX.saturating_sub(rounds.len())) {
        let silence = silent.remove(name).expect("a node without a round is silent");
        node.is_busy = true;
        let agent_silent_for = node.agent_silent_since.map_or(Duration::ZERO, |since| now.duration_since(since));
        let known = Known { agent_silent_for, attached: attachments.on_node(name), reported: node.reported.clone() };
        let (context, name) = (Arc::clone(context), name.clone());
        rounds.spawn(async move {
            let outcome = round(&context, silence, known).await.inspect_err(|error| {
                tracing::warn!(%error, kube_node = name, "failed to handle a silent Kubernetes node, retrying");
            });
            (name, outcome.ok())
        });
    }
}

/// What is known before a round.
struct Known {
    agent_silent_for: Duration,
    /// Names of the PersistentVolumes that are attached to the node.
    attached: Vec<String>,
    reported: BTreeSet<String>,
}

/// One round: observe, plan, act.
async fn round(context: &Context, silence: Silence, known: Known) -> Result<Outcome, FailoverError> {
    let Known { agent_silent_for, attached, mut reported } = known;
    let kube_node = &silence.kube_node.clone();
    let seen = timeout(OBSERVED_WITHIN, observe(context, kube_node, attached)).await;
    let Some(seen) = seen.map_err(|_| FailoverError::Late)?? else {
        return Ok(Outcome { next_in: ROUND_INTERVAL_IDLE, agent_is_silent: false, reported });
    };
    let agent = match seen.agent {
        Presence::Connected(to) => Agent::Connected(to),
        Presence::Absent => Agent::Silent { lasts: agent_silent_for },
        Presence::Unknown(why) => Agent::Unknown(why),
    };
    let agent_is_silent = matches!(agent, Agent::Silent { .. });
    let is_urgent = silence.lasts < SHORT_SILENCE_MAX && !matches!(silence.company, Company::Many { .. });
    let undecided = if is_urgent { ROUND_INTERVAL_UNDECIDED } else { ROUND_INTERVAL_LONG_SILENCE };
    let observed = Observed { silence, timeout: seen.timeout, agent, volumes: seen.volumes, pods: seen.pods };
    let plan = plan(&observed);
    if let Some(why) = &plan.wait {
        tracing::debug!(kube_node, why, "the silent Kubernetes node is not decided yet");
        return Ok(Outcome { next_in: undecided, agent_is_silent, reported });
    }
    let carried_out = timeout(CARRIED_OUT_WITHIN, act::act(context, &seen.storage, &observed.silence, &plan)).await;
    // Of several operators, only the active one reports.
    if context.metrics.leading.load(Ordering::Relaxed) > 0 {
        for (pod, why) in &plan.keep {
            if reported.insert(pod.reference.uid.clone().unwrap_or_default()) {
                act::report(context, kube_node, pod, why).await;
            }
        }
    }
    carried_out.map_err(|_| FailoverError::Late)??;
    let next_in = if !plan.free.is_empty() || !plan.release.is_empty() {
        // Until Kubernetes has detached the volumes, and to find pods that it still places there.
        ROUND_INTERVAL_UNDECIDED
    } else if observed.volumes.values().any(|attachment| matches!(attachment, Attachment::Unknown(_))) {
        undecided
    } else {
        ROUND_INTERVAL_IDLE
    };
    Ok(Outcome { next_in, agent_is_silent, reported })
}
