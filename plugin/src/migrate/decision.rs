//! [`next_step`]: what a migration does next. It is a pure function of the objects in Kubernetes, so a command that is
//! killed at any point leaves nothing that the next one could not continue.
//!
//! The *source* is the volume that the claim has at first, and the *target* its replacement, which a temporary claim
//! creates. The *fence* is an admission policy that refuses new pods with the claim, and new claims of its name.
//!
//! Invariants: the source is retained throughout. The last copy counts only if the fence was in force, and no pod had the
//! claim, from its start on. Once a pod can have used the target, there is no way back.

use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::kubernetes::Outcome;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The application runs while the first copy is made.
    Copying,
    /// The application is stopped, and the last copy is made.
    Stopping,
    /// The claim is replaced by one of the target.
    Switching,
    /// The application starts on the target.
    Finishing,
    /// With the cause.
    RollingBack(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    First,
    Last,
}

#[derive(Clone, Debug)]
pub struct State {
    pub phase: Phase,
    pub claim: Option<Claim>,
    /// Whether the claim has a finalizer besides that of every claim, as while a snapshot of it is taken.
    pub is_claim_kept: bool,
    pub temporary_claim: Option<Claim>,
    pub source: Volume,
    /// The volume of the verified copy, from the phase `Switching` on.
    pub target: Option<Volume>,
    /// Whether the switch has begun, so that a rollback has to create the claim again.
    pub has_switched: bool,
    /// The pods of others that name the claim.
    pub pods: Vec<ApplicationPod>,
    pub first_copy: Option<CopyPod>,
    pub last_copy: Option<CopyPod>,
    pub fence: Fence,
    /// Whether a second pod can mount the claim while the application runs.
    pub can_copy_beside_application: bool,
    pub has_controllers_to_wake: bool,
    /// Whether a pod of the application was ready before the migration.
    pub was_ready: bool,
    /// Whether the application needs its pod, because another one of the StatefulSet is not ready.
    pub has_unready_sibling: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// `None`: it names neither of the two volumes.
    pub volume: Option<Side>,
    pub is_bound: bool,
    pub is_deleted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    pub is_retained: bool,
    /// Whether its reclaim policy is the one from before the migration.
    pub has_former_policy: bool,
    pub binding: Binding,
}

/// What the `claimRef` of a volume names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binding {
    /// Any claim that has the name of the migrated one.
    Name,
    /// The claim that now has this name.
    PresentClaim,
    /// A former claim of this name, or the temporary one.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplicationPod {
    pub name: String,
    /// Whether a controller creates it again after its deletion.
    pub is_replaced: bool,
    pub is_ready: bool,
    pub is_deleted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyPod {
    pub outcome: Outcome,
    pub is_deleted: bool,
}

/// The API server follows the objects of a policy only after a while.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fence {
    pub has_any_object: bool,
    pub has_all_objects: bool,
    pub is_enforced: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    Do(Step),
    Wait(Wait),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Enter(Phase),
    CreateTemporaryClaim,
    DeleteTemporaryClaim,
    StartCopy(Pass),
    DeleteCopy(Pass),
    CreateFence,
    DeleteFence,
    StopApplication,
    WakeControllers,
    Retain(Side),
    /// Sets [`Binding::Name`].
    Reserve(Side),
    DeleteClaim,
    CreateClaim(Side),
    RestoreTargetPolicy,
    /// Sets [`Binding::Other`] and the former policy, so that the target ends like any volume whose claim is gone.
    ReleaseTarget,
    /// Removes the record of the migration.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    Copy(Pass),
    CopyDeleted,
    FenceEnforced,
    FenceLifted,
    ApplicationStopped,
    ApplicationReady,
    SiblingReady,
    TemporaryClaimDeleted,
    /// A deletion cannot be undone, so it would keep the application stopped for as long as the finalizer stays.
    FinalizerRemoved,
    ClaimDeleted,
    ClaimBound,
    /// Somebody else has created a claim of this name with another volume, which may have data.
    ForeignClaimDeleted,
}

impl Pass {
    pub fn ordinal(self) -> &'static str {
        match self {
            Pass::First => "first",
            Pass::Last => "last",
        }
    }
}

impl State {
    /// Whether the source still has all that the application has written.
    pub fn can_roll_back(&self) -> bool {
        match self.phase {
            Phase::Copying | Phase::Stopping => true,
            Phase::Switching => !self.may_have_used_target() || bugs::USED_TARGET_ROLLED_BACK.is_planted(),
            Phase::Finishing | Phase::RollingBack(_) => false,
        }
    }

    fn may_have_used_target(&self) -> bool {
        self.target.is_some() && self.has_claim_of(Side::Target) && !self.fence.is_complete()
    }

    fn has_claim_of(&self, side: Side) -> bool {
        self.claim.is_some_and(|claim| claim.volume == Some(side))
    }

    fn copy(&self, pass: Pass) -> Option<&CopyPod> {
        match pass {
            Pass::First => self.first_copy.as_ref(),
            Pass::Last => self.last_copy.as_ref(),
        }
    }
}

impl Fence {
    fn is_complete(self) -> bool {
        self.has_all_objects && self.is_enforced
    }
}

pub fn next_step(state: &State) -> Next {
    let next = match state.phase {
        Phase::Copying => check_claims(state)
            .or_else(|| copy_beside_application(state))
            .or_else(|| await_finalizer(state))
            .or_else(|| state.has_unready_sibling.then_some(Next::Wait(Wait::SiblingReady))),
        Phase::Stopping => check_claims(state).or_else(|| copy_alone(state)),
        Phase::Switching => switch(state),
        Phase::Finishing => finish(state),
        Phase::RollingBack(_) => roll_back(state),
    };
    next.unwrap_or(Next::Do(match state.phase {
        Phase::Copying => Step::Enter(Phase::Stopping),
        Phase::Stopping => Step::Enter(Phase::Switching),
        Phase::Switching => Step::Enter(Phase::Finishing),
        Phase::Finishing | Phase::RollingBack(_) => Step::End,
    }))
}

/// Why a pod that nothing would create again prevents a migration.
pub fn unreplaced_pod(pods: &[ApplicationPod]) -> Option<String> {
    let name = &pods.iter().find(|pod| !pod.is_replaced && !pod.is_deleted)?.name;
    Some(format!("the pod {name} uses the claim, and no controller would start it again; delete that pod first"))
}

// Each of the following functions returns `None` when its part is done.

fn check_claims(state: &State) -> Option<Next> {
    if !state.claim.is_some_and(|claim| claim.volume == Some(Side::Source) && !claim.is_deleted) {
        return give_up("somebody else has deleted the claim");
    }
    match state.temporary_claim {
        None if state.phase == Phase::Copying => Some(Next::Do(Step::CreateTemporaryClaim)),
        Some(claim) if !claim.is_deleted => give_up(&unreplaced_pod(&state.pods)?),
        _ => give_up("somebody else has deleted the temporary claim"),
    }
}

fn copy_beside_application(state: &State) -> Option<Next> {
    if state.first_copy.is_none() && (state.pods.is_empty() || !state.can_copy_beside_application) {
        return None;
    }
    run_copy(state, Pass::First)
}

fn copy_alone(state: &State) -> Option<Next> {
    let is_fenced = state.fence.is_complete() || (state.fence.has_all_objects && bugs::FENCE_NOT_AWAITED.is_planted());
    if is_fenced && state.pods.is_empty() {
        return delete_copy(state, Pass::First).or_else(|| run_copy(state, Pass::Last));
    }
    // This comes first, because afterwards nothing would show that the application may have run beside the copy.
    if let Some(next) = delete_copy(state, Pass::Last).filter(|_| !bugs::OUTDATED_COPY_COUNTS.is_planted()) {
        return Some(next);
    }
    Some(if !state.fence.has_all_objects {
        Next::Do(Step::CreateFence)
    } else if !is_fenced {
        Next::Wait(Wait::FenceEnforced)
    } else if state.pods.iter().any(|pod| !pod.is_deleted) {
        Next::Do(Step::StopApplication)
    } else {
        Next::Wait(Wait::ApplicationStopped)
    })
}

fn run_copy(state: &State, pass: Pass) -> Option<Next> {
    let Some(copy) = state.copy(pass) else { return Some(Next::Do(Step::StartCopy(pass))) };
    match &copy.outcome {
        _ if copy.is_deleted => Some(Next::Wait(Wait::CopyDeleted)),
        Outcome::Pending(_) | Outcome::Running => Some(Next::Wait(Wait::Copy(pass))),
        Outcome::Failed(cause) => give_up(&format!("the copy has failed: {cause}")),
        Outcome::Succeeded => None,
    }
}

fn switch(state: &State) -> Option<Next> {
    if state.has_claim_of(Side::Source) && !(state.fence.is_complete() && state.pods.is_empty()) {
        return give_up("the application may have run after the last copy, since its pods were admitted again");
    }
    let Some(target) = state.target else { return give_up("somebody else has deleted the new volume") };
    if !target.is_retained && !bugs::TARGET_NOT_RETAINED.is_planted() {
        return Some(Next::Do(Step::Retain(Side::Target)));
    }
    if !state.source.is_retained {
        return Some(Next::Do(Step::Retain(Side::Source)));
    }
    delete_copy(state, Pass::Last)
        .or_else(|| delete_temporary_claim(state))
        .or_else(|| bind_claim(state, Side::Target, target))
}

fn finish(state: &State) -> Option<Next> {
    if state.target.is_some_and(|target| !target.has_former_policy) {
        return Some(Next::Do(Step::RestoreTargetPolicy));
    }
    let is_starting = state.was_ready && !state.pods.iter().any(|pod| pod.is_ready);
    admit_application(state).or_else(|| is_starting.then_some(Next::Wait(Wait::ApplicationReady)))
}

fn roll_back(state: &State) -> Option<Next> {
    if state.may_have_used_target() && !bugs::USED_TARGET_ROLLED_BACK.is_planted() {
        return Some(Next::Do(Step::Enter(Phase::Switching)));
    }
    let is_target_kept = |target: Volume| target.binding != Binding::Other || !target.has_former_policy;
    // A copy that hangs in the kernel cannot end, so the application does not wait for that.
    let undeleted_copy =
        [Pass::First, Pass::Last].into_iter().find(|pass| state.copy(*pass).is_some_and(|copy| !copy.is_deleted));
    undeleted_copy
        .map(|pass| Next::Do(Step::DeleteCopy(pass)))
        .or_else(|| state.has_switched.then(|| bind_claim(state, Side::Source, state.source))?)
        .or_else(|| admit_application(state))
        .or_else(|| delete_copy(state, Pass::First))
        .or_else(|| delete_copy(state, Pass::Last))
        .or_else(|| delete_temporary_claim(state))
        .or_else(|| state.target.is_some_and(is_target_kept).then_some(Next::Do(Step::ReleaseTarget)))
}

/// A claim cannot change its volume, so it is deleted and created again.
fn bind_claim(state: &State, side: Side, volume: Volume) -> Option<Next> {
    Some(match state.claim {
        Some(claim) if claim.is_deleted => Next::Wait(Wait::ClaimDeleted),
        Some(Claim { volume: None, .. }) => Next::Wait(Wait::ForeignClaimDeleted),
        Some(claim) if claim.volume != Some(side) => await_finalizer(state).unwrap_or(Next::Do(Step::DeleteClaim)),
        _ if volume.binding == Binding::Other => Next::Do(Step::Reserve(side)),
        None => Next::Do(Step::CreateClaim(side)),
        Some(claim) if !claim.is_bound => Next::Wait(Wait::ClaimBound),
        Some(_) => return None,
    })
}

fn await_finalizer(state: &State) -> Option<Next> {
    (state.is_claim_kept && !bugs::FINALIZER_IGNORED.is_planted()).then_some(Next::Wait(Wait::FinalizerRemoved))
}

fn admit_application(state: &State) -> Option<Next> {
    if state.fence.has_any_object {
        return Some(Next::Do(Step::DeleteFence));
    }
    if state.fence.is_enforced {
        return Some(Next::Wait(Wait::FenceLifted));
    }
    state.has_controllers_to_wake.then_some(Next::Do(Step::WakeControllers))
}

fn delete_copy(state: &State, pass: Pass) -> Option<Next> {
    Some(if state.copy(pass)?.is_deleted { Next::Wait(Wait::CopyDeleted) } else { Next::Do(Step::DeleteCopy(pass)) })
}

fn delete_temporary_claim(state: &State) -> Option<Next> {
    let is_deleted = state.temporary_claim?.is_deleted;
    Some(if is_deleted { Next::Wait(Wait::TemporaryClaimDeleted) } else { Next::Do(Step::DeleteTemporaryClaim) })
}

fn give_up(cause: &str) -> Option<Next> {
    Some(Next::Do(Step::Enter(Phase::RollingBack(cause.to_owned()))))
}
