//! [`Plan`]: what follows from one observation of a service. Pure.

use std::collections::BTreeMap;

use holdfast_reasons::Obstacle;
use k8s_openapi::api::core::v1::Secret;

use super::change::{Change, StepError};
use super::owner::Owner;
use crate::conditions::Conditions;
use crate::context::Context;

/// Those of an object that exist, by their names.
pub type Secrets = BTreeMap<String, Secret>;
/// `Ok`: the object is ready, or if it is deleted, nothing is left to do.
pub type Planned<K> = Result<(), Stop<<K as Reconciled>::Call>>;

/// What is specific to one kind of object.
pub trait Reconciled: Owner {
    type Observed: Send + Sync;
    /// A change that the server of the service makes.
    type Call: PartialEq + Send + Sync;

    const FINALIZER: &'static str;

    /// Only reads. For a deleted object, it leaves out what the deletion does not need.
    fn observe(&self, context: &Context) -> impl Future<Output = Result<Self::Observed, StepError>> + Send;

    /// Pure.
    fn plan(plan: &mut Plan<'_, Self>, observed: &Self::Observed) -> Planned<Self>;

    /// Pure.
    fn plan_deletion(plan: &mut Plan<'_, Self>, observed: &Self::Observed) -> Planned<Self>;

    fn call(
        &self,
        context: &Context,
        observed: &Self::Observed,
        call: &Self::Call,
    ) -> impl Future<Output = Result<(), StepError>> + Send;
}

pub struct Plan<'a, K: Reconciled> {
    pub owner: &'a K,
    pub status: K::Status,
    pub conditions: Conditions,
    /// They come last, so that a quota which refuses one delays nothing else.
    pub claim_changes: Vec<Change>,
    /// Calls that give keys the present credentials of their Secrets. They come first, and each is tried, so that no
    /// obstacle and no refused step keeps former credentials valid.
    pub rotations: Vec<K::Call>,
    /// It waits for an object that its controller watches.
    pub awaits_watch: bool,
    done: &'a [Step<K::Call>],
}

#[derive(Debug, PartialEq)]
pub enum Step<C> {
    Change(Change),
    /// Of the server of the service.
    Call(C),
}

/// Why a plan ends early.
#[derive(Debug, PartialEq)]
pub enum Stop<C> {
    Obstacle(Obstacle),
    /// The rest depends on what these steps bring about.
    Steps(Vec<Step<C>>),
}

impl<'a, K: Reconciled> Plan<'a, K> {
    /// `done`: the steps that have succeeded in this reconcile. None is repeated, also if a webhook or a server has stored
    /// something else than was asked.
    pub fn new(owner: &'a K, done: &'a [Step<K::Call>]) -> Plan<'a, K> {
        Plan {
            owner,
            status: owner.last_status(),
            conditions: Conditions::default(),
            claim_changes: Vec::new(),
            rotations: Vec::new(),
            awaits_watch: false,
            done,
        }
    }

    /// Ends the plan with these changes, if there are any.
    pub fn change(&self, changes: impl IntoIterator<Item = Change>) -> Planned<K> {
        self.require(changes.into_iter().map(Step::Change))
    }

    /// Ends the plan with these calls, if there are any.
    pub fn call(&self, calls: impl IntoIterator<Item = K::Call>) -> Planned<K> {
        self.require(calls.into_iter().map(Step::Call))
    }

    /// Adds to the [rotations](Plan::rotations), and lets the plan go on.
    pub fn rotate(&mut self, calls: impl IntoIterator<Item = K::Call>) {
        let is_done = |call: &K::Call| self.done.iter().any(|step| matches!(step, Step::Call(done) if done == call));
        self.rotations.extend(calls.into_iter().filter(|call| !is_done(call)));
    }

    /// Deletes those of the Secrets that belong to the object, and have none of these names.
    pub fn keep_only(&self, secrets: &Secrets, names: &[String]) -> Planned<K> {
        let former =
            secrets.iter().filter(|(name, secret)| !names.contains(name) && self.owner.check_label(*secret).is_ok());
        self.change(former.map(|(_, secret)| Change::delete(secret)))
    }

    /// Checks that no Secret of somebody else has this name.
    pub fn check_secret(&self, secrets: &Secrets, name: &str) -> Result<(), Obstacle> {
        secrets.get(name).map_or(Ok(()), |secret| self.owner.check_label(secret))
    }

    fn require(&self, steps: impl Iterator<Item = Step<K::Call>>) -> Planned<K> {
        let due: Vec<_> = steps.filter(|step| !self.done.contains(step)).collect();
        if due.is_empty() { Ok(()) } else { Err(Stop::Steps(due)) }
    }
}

impl<C> From<Obstacle> for Stop<C> {
    fn from(obstacle: Obstacle) -> Stop<C> {
        Stop::Obstacle(obstacle)
    }
}

impl<C> From<&Obstacle> for Stop<C> {
    fn from(obstacle: &Obstacle) -> Stop<C> {
        Stop::Obstacle(obstacle.clone())
    }
}
