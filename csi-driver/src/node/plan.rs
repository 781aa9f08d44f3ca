//! Decides what to do with a volume's device, from the agent's status and the epoch that kubelet requests. Pure.

use std::path::PathBuf;

use holdfast_attach_control::{FormattedState, VolumeState, VolumeStatus};

/// A device that may be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Served {
    pub device: PathBuf,
    pub formatted: FormattedState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The device is served in the requested epoch.
    Use(Served),
    /// Send an attach command; if the volume is already being attached, the command waits for that.
    Attach,
    /// The present device belongs to an epoch that has ended, or can no longer be served: it is removed by force, and a
    /// new device is created. None of its writes can take effect any more: the cluster has granted a later epoch, or
    /// the agent has abandoned the device.
    Replace {
        device: Option<PathBuf>,
    },
    Refuse(Refusal),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("another attachment has taken over the volume: epoch {desired}, which this node was granted, has ended")]
    Fenced { desired: u64 },
    #[error("epoch {desired} of the volume has ended: this node has attached it with epoch {current}")]
    Stale { desired: u64, current: u64 },
    #[error("the volume is being detached from this node")]
    Detaching,
}

/// `status`: the agent's status of the volume, if the agent knows it. `desired`: the epoch that was granted.
pub fn device(status: Option<&VolumeStatus>, desired: u64) -> Step {
    let Some(status) = status else { return Step::Attach };
    match status.epoch {
        Some(current) if current > desired => return Step::Refuse(Refusal::Stale { desired, current }),
        Some(current) if current < desired => return Step::Replace { device: status.device.clone() },
        // Without an epoch, the attachment was started manually: it is not the one that was granted.
        None => return Step::Replace { device: status.device.clone() },
        Some(_) => {}
    }
    match (status.state, &status.device, status.formatted) {
        (VolumeState::Attached, Some(device), Some(formatted)) => {
            Step::Use(Served { device: device.clone(), formatted })
        }
        // The volume was attached manually, over NBD.
        (VolumeState::Attached, None, _) => Step::Replace { device: None },
        // Whether the volume carries a file system is known only once its session is open, a moment after a restart of
        // the agent.
        (VolumeState::Attached, Some(_), None) | (VolumeState::Attaching | VolumeState::Refused, _, _) => Step::Attach,
        (VolumeState::Detaching, _, _) => Step::Refuse(Refusal::Detaching),
        (VolumeState::Fenced, _, _) => Step::Refuse(Refusal::Fenced { desired }),
        (VolumeState::Failed, device, _) => Step::Replace { device: device.clone() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(state: VolumeState, epoch: Option<u64>) -> VolumeStatus {
        VolumeStatus {
            volume: "00000000-0000-0000-0000-000000000001".parse().unwrap(),
            state,
            reason: None,
            epoch,
            session: None,
            leader: None,
            term: 0,
            outstanding: 0,
            waiting_ms: 0,
            waits_for_space: false,
            longest_gap_ms: 0,
            latency_counts: Vec::new(),
            latency_sum_us: 0,
            connections: 0,
            requests: 0,
            read_bytes: 0,
            written_bytes: 0,
            throttled: 0,
            size_bytes: Some(1 << 30),
            nbd_socket: None,
            recovery: None,
            device: Some("/dev/loop7".into()),
            formatted: Some(FormattedState::None),
            nodes: vec![],
        }
    }

    #[test]
    fn a_device_is_used_only_in_the_epoch_that_was_granted() {
        let served = Served { device: "/dev/loop7".into(), formatted: FormattedState::None };
        let replace = Step::Replace { device: Some("/dev/loop7".into()) };
        assert_eq!(device(None, 4), Step::Attach);
        assert_eq!(device(Some(&status(VolumeState::Attached, Some(4))), 4), Step::Use(served));
        for state in [VolumeState::Attached, VolumeState::Fenced, VolumeState::Attaching, VolumeState::Failed] {
            assert_eq!(device(Some(&status(state, Some(3))), 4), replace, "{state:?}: an older epoch has ended");
            let stale = Step::Refuse(Refusal::Stale { desired: 4, current: 5 });
            assert_eq!(device(Some(&status(state, Some(5))), 4), stale, "{state:?}: a newer epoch is not released");
        }
        assert_eq!(device(Some(&status(VolumeState::Attached, None)), 4), replace);
    }

    #[test]
    fn a_device_that_does_not_serve_is_awaited_replaced_or_refused() {
        let of = |state| device(Some(&status(state, Some(4))), 4);
        assert_eq!(of(VolumeState::Attaching), Step::Attach);
        assert_eq!(of(VolumeState::Refused), Step::Attach);
        assert_eq!(of(VolumeState::Fenced), Step::Refuse(Refusal::Fenced { desired: 4 }));
        assert_eq!(of(VolumeState::Detaching), Step::Refuse(Refusal::Detaching));
        assert_eq!(of(VolumeState::Failed), Step::Replace { device: Some("/dev/loop7".into()) });
        let mut unknown = status(VolumeState::Attached, Some(4));
        unknown.formatted = None;
        assert_eq!(device(Some(&unknown), 4), Step::Attach, "its contents are not guessed");
    }
}
