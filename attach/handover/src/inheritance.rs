//! [`Inheritance`]: how an agent continues with the epoch that an earlier one has recorded.

use holdfast_attach_client::{ClientOptions, Mode};
use holdfast_wire_protocol::session::Epoch;

/// What an earlier agent of this host has left of one attachment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inheritance {
    pub epoch: Epoch,
    /// The volume is served as a device, which outlives an agent.
    pub is_device: bool,
}

impl Inheritance {
    /// Whether the recorded epoch still counts. Epochs only rise: it has ended if a later one was granted to this host.
    pub fn applies_to(self, requested: Mode) -> bool {
        !matches!(requested, Mode::Resume { epoch } if epoch > self.epoch)
    }

    /// Makes a client resume the recorded epoch, whatever was requested.
    ///
    /// Panics unless [`Inheritance::applies_to`] the requested mode.
    pub fn resume(self, options: &mut ClientOptions) {
        assert!(self.applies_to(options.mode), "an epoch that has ended is not resumed");
        options.mode = Mode::Resume { epoch: self.epoch };
        // A device has users who wait, and no caller who could try again.
        options.searches_moved_volume = self.is_device;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_epoch_ends_the_recorded_one() {
        let inheritance = Inheritance { epoch: Epoch(5), is_device: true };
        let resumes = |epoch| inheritance.applies_to(Mode::Resume { epoch: Epoch(epoch) });
        assert_eq!([4, 5, 6].map(resumes), [true, true, false]);
        assert!(inheritance.applies_to(Mode::Attach { take_over: true }));
    }
}
