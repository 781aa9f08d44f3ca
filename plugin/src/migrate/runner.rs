//! [`Runner`]: observes a migration and carries out its steps until it has ended. It limits every wait.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use holdfast_types::units::{format_age, format_size};
use indicatif::{ProgressBar, ProgressStyle};
use kube::ResourceExt as _;
use kube::api::LogParams;
use kube::core::Selector;

use super::decision::{Next, Phase, Step, Wait, next_step};
use super::observation::{Apis, Observation, foreign_finalizer};
use super::steps;
use crate::copy::progress::Progress;
use crate::kubernetes::{CONTAINER, Outcome, POLL_INTERVAL, refusal};

/// Without a terminal, a wait is reported this often.
const LINE_INTERVAL: Duration = Duration::from_secs(30);

pub struct Runner<'a> {
    apis: &'a Apis,
    claim: String,
    source: String,
    /// The pods of the StatefulSet that is migrated.
    siblings: Option<&'a Selector>,
    timeout: Duration,
    /// Why the migration is to be rolled back, until its record says so.
    abort_cause: Option<String>,
    /// The last sign of progress, and its time.
    activity: Option<(Next, Option<Progress>)>,
    active_at: Instant,
    printed_at: Instant,
    /// It is hidden without a terminal.
    bar: ProgressBar,
}

pub enum Ending {
    Migrated,
    /// With the cause.
    RolledBack(String),
}

/// The result of one observation.
enum Turn {
    Acted,
    /// With what is awaited.
    Waits(String),
    Ended(Result<Ending>),
}

impl<'a> Runner<'a> {
    pub fn new(
        apis: &'a Apis,
        claim: &str,
        source: &str,
        siblings: Option<&'a Selector>,
        timeout: Duration,
    ) -> Runner<'a> {
        let style = ProgressStyle::with_template("{msg} {wide_bar}").expect("the template is valid");
        Runner {
            apis,
            claim: format!("{}/{claim}", apis.namespace),
            source: source.to_owned(),
            siblings,
            timeout,
            abort_cause: None,
            activity: None,
            active_at: Instant::now(),
            printed_at: Instant::now(),
            bar: ProgressBar::new(1).with_style(style).with_finish(indicatif::ProgressFinish::AndClear),
        }
    }

    pub fn abort(&mut self) {
        self.abort_cause = Some("it was aborted".into());
    }

    pub async fn run(mut self) -> Result<Ending> {
        loop {
            let obstacle = match self.turn().await {
                Ok(Turn::Acted) => continue,
                Ok(Turn::Ended(ending)) => return ending,
                Ok(Turn::Waits(obstacle)) => obstacle,
                Err(error) => {
                    if refusal(&error).is_some() || self.is_overdue() {
                        return Err(error.context(format!("{} is not migrated yet; run the command again", self.claim)));
                    }
                    format!("trying again after an error: {error:#}")
                }
            };
            if self.bar.is_hidden() && self.printed_at.elapsed() >= LINE_INTERVAL {
                self.printed_at = Instant::now();
                eprintln!("{}: {obstacle}", self.claim);
            }
            self.bar.set_message(obstacle);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn turn(&mut self) -> Result<Turn> {
        let Some(observed) = Observation::read(self.apis, &self.source, self.siblings).await? else {
            let error = anyhow!("the migration of {} has ended meanwhile; run the command again", self.claim);
            return Ok(Turn::Ended(Err(error)));
        };
        let state = observed.state();
        let mut next = next_step(&state);
        match &self.abort_cause {
            Some(cause) if state.can_roll_back() => next = Next::Do(Step::Enter(Phase::RollingBack(cause.clone()))),
            Some(_) if !matches!(state.phase, Phase::RollingBack(_)) => {
                self.print("it is too late to roll back, because the application may have used the new volume");
                self.abort_cause = None;
            }
            _ => self.abort_cause = None,
        }
        let (obstacle, progress) = match &next {
            Next::Do(step) => (format!("the step {step:?} has no effect"), None),
            Next::Wait(wait) => self.describe(&observed, *wait).await,
        };
        let is_new = self.note_activity(&next, progress);
        let failure = if self.is_overdue() {
            format!("nothing has happened for {} (--timeout): {obstacle}", format_age(self.timeout))
        } else {
            let Next::Do(step) = &next else { return Ok(Turn::Waits(obstacle)) };
            if !is_new {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            match self.act(&observed, step).await {
                Ok(turn) => return Ok(turn),
                Err(error) => match refusal(&error) {
                    Some(message) => format!("Kubernetes refuses a step: {message}"),
                    None => return Ok(Turn::Waits(format!("trying again after an error: {error:#}"))),
                },
            }
        };
        let claim = self.claim.clone();
        if next == Next::Wait(Wait::ApplicationReady) {
            self.act(&observed, &Step::End).await?;
            return Ok(Turn::Ended(Err(anyhow!("{claim} is migrated, but {failure}; see the events of its pod"))));
        }
        if !state.can_roll_back() || self.abort_cause.is_some() {
            return Ok(Turn::Ended(Err(anyhow!(
                "{claim} cannot go on, because {failure}; repair that, and run the command again"
            ))));
        }
        self.abort_cause = Some(failure);
        Ok(Turn::Acted)
    }

    async fn act(&mut self, observed: &Observation, step: &Step) -> Result<Turn> {
        let sentence = steps::carry_out(self.apis, observed, step).await?;
        self.print(&sentence);
        Ok(match (step, &observed.record.phase) {
            (Step::End, Phase::RollingBack(cause)) => Turn::Ended(Ok(Ending::RolledBack(cause.clone()))),
            (Step::End, _) => Turn::Ended(Ok(Ending::Migrated)),
            _ => Turn::Acted,
        })
    }

    /// What the migration waits for, and how far a copy is.
    async fn describe(&self, observed: &Observation, wait: Wait) -> (String, Option<Progress>) {
        let mut progress = None;
        let description = match wait {
            Wait::Copy(pass) => {
                let pod = observed.copy_pod(pass).expect("a copy is awaited only while it has a pod");
                if let Outcome::Pending(cause) = Outcome::of(pod) {
                    format!("the pod {} has not started: {cause}", pod.name_any())
                } else {
                    progress = self.read_progress(&pod.name_any()).await;
                    let figures = progress.map(|Progress { stage, done_bytes, total_bytes, .. }| {
                        format!(": {stage}, {} of {}", format_size(done_bytes), format_size(total_bytes))
                    });
                    format!("{} copy{}", pass.ordinal(), figures.unwrap_or_default())
                }
            }
            Wait::CopyDeleted => "the pod of the copy has not ended".into(),
            Wait::FenceEnforced => "the API server does not enforce the ValidatingAdmissionPolicy".into(),
            Wait::FenceLifted => "the API server still enforces the deleted ValidatingAdmissionPolicy".into(),
            Wait::ApplicationStopped => "the pods of the application have not ended".into(),
            Wait::ApplicationReady => "the application is not ready".into(),
            Wait::SiblingReady => {
                format!("the pod {} is not ready", observed.unready_sibling.as_deref().unwrap_or_default())
            }
            Wait::TemporaryClaimDeleted => "a finalizer keeps the temporary claim".into(),
            Wait::FinalizerRemoved => {
                let finalizer = observed.claim.as_ref().and_then(foreign_finalizer).unwrap_or_default();
                format!("the finalizer {finalizer} shows that a controller is using the claim")
            }
            Wait::ClaimDeleted => "a finalizer keeps the former claim".into(),
            Wait::ClaimBound => "the claim is not bound".into(),
            Wait::ForeignClaimDeleted => "another claim has taken the name, and has to be deleted".into(),
        };
        self.bar.set_length(progress.map_or(1, |progress| progress.total_bytes.max(1)));
        self.bar.set_position(progress.map_or(0, |progress| progress.done_bytes));
        (description, progress)
    }

    /// Returns whether anything has happened. A log that cannot be read at times is no progress.
    fn note_activity(&mut self, next: &Next, progress: Option<Progress>) -> bool {
        let is_same = self.activity.as_ref().is_some_and(|(former_next, former_progress)| {
            former_next == next && (progress.is_none() || progress == *former_progress)
        });
        if !is_same {
            self.activity = Some((next.clone(), progress));
            self.active_at = Instant::now();
        }
        !is_same
    }

    async fn read_progress(&self, pod: &str) -> Option<Progress> {
        let last_line = LogParams { container: Some(CONTAINER.into()), tail_lines: Some(1), ..LogParams::default() };
        serde_json::from_str(&self.apis.pods.logs(pod, &last_line).await.ok()?).ok()
    }

    fn is_overdue(&self) -> bool {
        self.active_at.elapsed() > self.timeout
    }

    fn print(&mut self, sentence: &str) {
        self.printed_at = Instant::now();
        self.bar.suspend(|| println!("{}: {sentence}", self.claim));
    }
}
