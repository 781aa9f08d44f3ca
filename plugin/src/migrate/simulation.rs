//! Runs [`next_step`] in a model of Kubernetes, in which an application writes whenever it has a pod.
//!
//! The command keeps no state, so any number of events between two steps stands for its kill. Events are also a
//! StatefulSet that creates its pod and its claim whenever it may, failed copies, aborts, a deleted fence, and a
//! finalizer that stays.

use holdfast_testkit_planted::must_find;
use holdfast_testkit_random::Prng;
use holdfast_testkit_seeds::for_each_seed;

use super::decision::{
    ApplicationPod, Binding, Claim, CopyPod, Fence, Next, Pass, Phase, Side, State, Step, Volume, Wait, next_step,
};
use crate::bugs;
use crate::kubernetes::Outcome;

const EVENTS_MAX: usize = 20_000;
const BOUND_VOLUME: Volume = Volume { is_retained: false, has_former_policy: true, binding: Binding::Other };

struct World {
    state: State,
    random: Prng,
    /// The chance of each fault at each of its occasions.
    fault_percent: u32,
    /// The number of the application's last write.
    acknowledged: u64,
    source_data: u64,
    /// `None`: the volume is deleted, or has no complete copy.
    target_data: Option<u64>,
    /// What the last copy has found when it began.
    copied_data: u64,
    was_fence_deleted: bool,
    has_ended: bool,
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = Prng::new(seed);
        let state = State {
            phase: Phase::Copying,
            claim: Some(Claim { volume: Some(Side::Source), is_bound: true, is_deleted: false }),
            is_claim_kept: false,
            temporary_claim: None,
            source: Volume { is_retained: true, has_former_policy: false, binding: Binding::PresentClaim },
            target: None,
            has_switched: false,
            pods: Vec::new(),
            first_copy: None,
            last_copy: None,
            fence: Fence::default(),
            can_copy_beside_application: random.percent(70),
            has_controllers_to_wake: false,
            was_ready: true,
            has_unready_sibling: false,
        };
        let fault_percent = *random.pick(&[0, 3, 15]);
        World {
            state,
            random,
            fault_percent,
            acknowledged: 0,
            source_data: 0,
            target_data: None,
            copied_data: 0,
            was_fence_deleted: false,
            has_ended: false,
        }
    }

    fn on_event(&mut self) {
        match self.random.below(11) {
            0 | 1 => self.run_command(),
            2 => self.run_stateful_set(),
            3 => self.run_application(),
            4 => self.run_copies(),
            5 => self.run_volume_controller(),
            6 if self.random.percent(30) => self.state.fence.is_enforced = self.state.fence.has_all_objects,
            7 => self.state.pods.retain(|pod| !pod.is_deleted),
            8 if self.has_fault() && self.state.can_roll_back() => {
                self.state.phase = Phase::RollingBack("abort".into())
            }
            9 if self.has_fault() => self.delete_fence_or_pod(),
            10 if self.has_fault() && self.random.percent(20) => self.add_finalizer(),
            _ => {}
        }
    }

    /// As for a snapshot of the source that never becomes ready.
    fn add_finalizer(&mut self) {
        let state = &mut self.state;
        state.is_claim_kept |= state.claim.is_some_and(|claim| claim.volume == Some(Side::Source) && !claim.is_deleted);
    }

    fn has_fault(&mut self) -> bool {
        self.random.percent(self.fault_percent)
    }

    fn delete_fence_or_pod(&mut self) {
        if self.random.percent(50) {
            self.was_fence_deleted |= self.state.fence.has_any_object;
            self.state.fence = Fence::default();
        } else {
            self.state.pods.clear();
        }
    }

    fn run_stateful_set(&mut self) {
        let state = &mut self.state;
        if state.fence.is_enforced || !state.pods.is_empty() {
            return;
        }
        match state.claim {
            None => {
                assert!(self.was_fence_deleted, "the StatefulSet has created an empty claim");
                state.claim = Some(Claim { volume: None, is_bound: true, is_deleted: false });
            }
            Some(Claim { volume: Some(_), is_deleted: false, .. }) => {
                state.pods.push(ApplicationPod {
                    name: "db-0".into(),
                    is_replaced: true,
                    is_ready: false,
                    is_deleted: false,
                });
            }
            Some(_) => {}
        }
    }

    fn run_application(&mut self) {
        let Some(pod) = self.state.pods.first_mut() else { return };
        let claim = self.state.claim.expect("a pod keeps its claim");
        if !claim.is_bound || (claim.is_deleted && !pod.is_ready) {
            return;
        }
        pod.is_ready = true;
        let data = match claim.volume {
            Some(Side::Source) => &mut self.source_data,
            _ => self.target_data.as_mut().expect("the application's volume has no data"),
        };
        assert_eq!(*data, self.acknowledged, "writes are lost");
        self.acknowledged += 1;
        *data = self.acknowledged;
    }

    fn run_copies(&mut self) {
        let pass = *self.random.pick(&[Pass::First, Pass::Last]);
        let fails = self.has_fault();
        let slot = if pass == Pass::First { &mut self.state.first_copy } else { &mut self.state.last_copy };
        let Some(copy) = slot else { return };
        match copy.outcome {
            _ if copy.is_deleted => *slot = None,
            Outcome::Pending(_) => {
                copy.outcome = Outcome::Running;
                self.copied_data = self.source_data;
                self.target_data = None;
            }
            Outcome::Running if fails => copy.outcome = Outcome::Failed("a fault".into()),
            Outcome::Running if pass == Pass::Last && self.copied_data != self.source_data => {
                assert!(self.was_fence_deleted, "the application has written during the last copy");
                copy.outcome = Outcome::Failed("the source changes".into());
            }
            Outcome::Running => {
                copy.outcome = Outcome::Succeeded;
                self.target_data = (pass == Pass::Last).then_some(self.copied_data);
            }
            Outcome::Succeeded | Outcome::Failed(_) => {}
        }
    }

    fn run_volume_controller(&mut self) {
        let state = &mut self.state;
        let has_copy = state.first_copy.is_some() || state.last_copy.is_some();
        if !has_copy {
            state.temporary_claim.take_if(|claim| claim.is_deleted);
        }
        if !has_copy && state.pods.is_empty() && !state.is_claim_kept {
            state.claim.take_if(|claim| claim.is_deleted);
        }
        for (side, volume) in [(Side::Source, Some(&mut state.source)), (Side::Target, state.target.as_mut())] {
            let Some(volume) = volume else { continue };
            match (&mut state.claim, volume.binding) {
                (None, Binding::PresentClaim) => volume.binding = Binding::Other,
                (Some(claim), Binding::Name) if claim.volume == Some(side) => {
                    claim.is_bound = true;
                    volume.binding = Binding::PresentClaim;
                }
                _ => {}
            }
        }
        assert!(state.source.is_retained || state.source.binding != Binding::Other, "the source is deleted");
        let is_released = state.temporary_claim.is_none();
        if state
            .target
            .take_if(|target| is_released && target.binding == Binding::Other && !target.is_retained)
            .is_some()
        {
            self.target_data = None;
        }
    }

    fn run_command(&mut self) {
        match next_step(&self.state) {
            Next::Do(step) => self.carry_out(step),
            // The user follows the advice.
            Next::Wait(Wait::ForeignClaimDeleted) => self.state.claim = None,
            Next::Wait(_) => {}
        }
    }

    fn carry_out(&mut self, step: Step) {
        let state = &mut self.state;
        let copy = Some(CopyPod { outcome: Outcome::Pending(String::new()), is_deleted: false });
        match step {
            Step::Enter(phase) => {
                if phase == Phase::Switching && !state.has_switched {
                    state.has_switched = true;
                    state.target = Some(BOUND_VOLUME);
                }
                state.phase = phase;
            }
            Step::CreateTemporaryClaim => {
                state.temporary_claim = Some(Claim { volume: None, is_bound: true, is_deleted: false })
            }
            Step::DeleteTemporaryClaim => state.temporary_claim.as_mut().unwrap().is_deleted = true,
            Step::StartCopy(Pass::First) => state.first_copy = copy,
            Step::StartCopy(Pass::Last) => state.last_copy = copy,
            Step::DeleteCopy(Pass::First) => state.first_copy.as_mut().unwrap().is_deleted = true,
            Step::DeleteCopy(Pass::Last) => state.last_copy.as_mut().unwrap().is_deleted = true,
            Step::CreateFence => state.fence = Fence { has_any_object: true, has_all_objects: true, ..state.fence },
            Step::DeleteFence => state.fence = Fence { has_any_object: false, has_all_objects: false, ..state.fence },
            Step::StopApplication => {
                state.pods.iter_mut().for_each(|pod| pod.is_deleted = true);
                state.has_controllers_to_wake = true;
            }
            Step::WakeControllers => state.has_controllers_to_wake = false,
            Step::Retain(side) => {
                let volume = volume_of(state, side);
                *volume = Volume { is_retained: true, has_former_policy: false, ..*volume };
            }
            Step::Reserve(side) => volume_of(state, side).binding = Binding::Name,
            Step::DeleteClaim => state.claim.as_mut().unwrap().is_deleted = true,
            Step::CreateClaim(side) => {
                state.claim = Some(Claim { volume: Some(side), is_bound: false, is_deleted: false })
            }
            Step::RestoreTargetPolicy => {
                let volume = volume_of(state, Side::Target);
                *volume = Volume { binding: volume.binding, ..BOUND_VOLUME };
            }
            Step::ReleaseTarget => state.target = Some(BOUND_VOLUME),
            Step::End => self.has_ended = true,
        }
    }

    /// Returns whether the claim has the target.
    fn run(mut self) -> bool {
        for _ in 0..EVENTS_MAX {
            self.on_event();
            if self.has_ended {
                break;
            }
        }
        let state = self.state.clone();
        assert!(self.has_ended, "the migration does not end: {state:?}");
        assert_eq!((state.first_copy, state.last_copy, state.temporary_claim), (None, None, None));
        assert_eq!(state.fence, Fence::default());
        let is_migrated = state.phase == Phase::Finishing;
        assert!(is_migrated || self.fault_percent > 0, "it was rolled back without a fault: {:?}", state.phase);
        let side = if is_migrated { Side::Target } else { Side::Source };
        assert_eq!(state.claim, Some(Claim { volume: Some(side), is_bound: true, is_deleted: false }));
        assert!(state.target.is_none_or(|target| target.has_former_policy));
        self.run_stateful_set();
        self.run_application();
        is_migrated
    }
}

fn volume_of(state: &mut State, side: Side) -> &mut Volume {
    match side {
        Side::Source => &mut state.source,
        Side::Target => state.target.as_mut().unwrap(),
    }
}

#[test]
fn a_migration_ends_or_is_rolled_back_without_losing_a_write() {
    for_each_seed(1..=10_000, |seed| _ = World::new(seed).run());
}

#[test]
fn a_rollback_admits_the_application_although_a_copy_cannot_end() {
    let mut state = World::new(1).state;
    state.phase = Phase::RollingBack("the disks are full".into());
    state.fence = Fence { has_any_object: true, has_all_objects: true, is_enforced: true };
    state.last_copy = Some(CopyPod { outcome: Outcome::Running, is_deleted: true });
    assert_eq!(next_step(&state), Next::Do(Step::DeleteFence));
}

#[test]
fn the_application_is_not_stopped_while_a_pod_that_failed_during_the_first_copy_is_not_ready() {
    let mut state = World::new(1).state;
    state.temporary_claim = Some(Claim { volume: None, is_bound: true, is_deleted: false });
    state.first_copy = Some(CopyPod { outcome: Outcome::Succeeded, is_deleted: false });
    state.has_unready_sibling = true;
    assert_eq!(next_step(&state), Next::Wait(Wait::SiblingReady));
    state.has_unready_sibling = false;
    assert_eq!(next_step(&state), Next::Do(Step::Enter(Phase::Stopping)));
}

#[test]
fn the_seeds_reach_both_endings() {
    let migrated_count = (1..=300).filter(|seed| World::new(*seed).run()).count();
    assert!((100..280).contains(&migrated_count), "{migrated_count}");
}

#[test]
fn each_planted_bug_is_found() {
    for bug in bugs::ALL {
        must_find(*bug, || (1..=200_000).for_each(|seed| _ = World::new(seed).run()));
    }
}
