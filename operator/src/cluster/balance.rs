//! Which settings the balancer of a storage cluster gets. Pure.

use std::time::Duration;

use holdfast_crds::{Balance, BalanceMode, quantity};
use holdfast_wire_api::v1;

/// The settings that the metadata plane reports.
#[derive(Clone, Copy, Debug)]
pub struct Reported {
    pub settings: v1::BalanceSettings,
    /// They were set at least once.
    pub is_recorded: bool,
}

/// Zero where the spec has no setting. The API server has checked the ranges.
pub fn requested(spec: &Balance) -> v1::BalanceSettings {
    let mode = match spec.mode {
        None => v1::BalanceMode::Unspecified,
        Some(BalanceMode::Off) => v1::BalanceMode::Off,
        Some(BalanceMode::Needed) => v1::BalanceMode::Needed,
        Some(BalanceMode::Full) => v1::BalanceMode::Full,
    };
    v1::BalanceSettings {
        mode: mode.into(),
        moves: spec.moves.map_or(0, i32::unsigned_abs),
        bytes_per_second: spec.bytes_per_second.as_ref().map_or(0, |rate| quantity::bytes(rate).unwrap_or(u64::MAX)),
        delay_seconds: spec.delay.map_or(0, |delay| Duration::from(delay).as_secs().try_into().unwrap_or(u32::MAX)),
    }
}

/// What has to be sent. `reported` is `None` for a version without a balancer.
pub fn changes(
    mut requested: v1::BalanceSettings,
    reported: Option<Reported>,
    begins_full: bool,
) -> Option<v1::BalanceSettings> {
    if begins_full && requested.mode() == v1::BalanceMode::Unspecified && reported.is_some_and(|it| !it.is_recorded) {
        requested.set_mode(v1::BalanceMode::Full);
    }
    let recorded = reported.filter(|it| it.is_recorded).map(|it| it.settings).unwrap_or_default();
    let is_in_effect = [0, recorded.mode].contains(&requested.mode)
        && [0, recorded.moves].contains(&requested.moves)
        && [0, recorded.bytes_per_second].contains(&requested.bytes_per_second)
        && [0, recorded.delay_seconds].contains(&requested.delay_seconds);
    (!is_in_effect).then_some(requested)
}

#[cfg(test)]
mod tests {
    use v1::BalanceMode::{Full, Needed, Off, Unspecified};

    use super::*;

    #[test]
    fn only_a_new_cluster_begins_with_full_and_a_later_mode_stays() {
        let with = |mode: v1::BalanceMode| v1::BalanceSettings { mode: mode.into(), ..Default::default() };
        let reported = |mode, is_recorded| Some(Reported { settings: with(mode), is_recorded });
        for (spec, reported, begins_full, expected) in [
            (Unspecified, reported(Needed, false), true, Some(Full)),
            (Unspecified, reported(Needed, false), false, None),
            (Unspecified, None, true, None),
            (Unspecified, reported(Off, true), true, None),
            (Needed, reported(Needed, false), true, Some(Needed)),
            (Needed, reported(Off, true), false, Some(Needed)),
            (Needed, reported(Needed, true), true, None),
        ] {
            assert_eq!(changes(with(spec), reported, begins_full), expected.map(with), "{spec:?} {reported:?}");
        }
    }
}
