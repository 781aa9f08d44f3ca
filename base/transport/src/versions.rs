//! [`Versions`]: how two ends agree on the protocol of the layers above.

use std::fmt;

/// The range of protocol versions of the layers above that this end supports, with both bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub min: u16,
    pub max: u16,
}

impl Versions {
    /// The highest version that both ends support.
    pub(crate) fn agree(self, other: Versions) -> Option<u16> {
        let version = self.max.min(other.max);
        (version >= self.min.max(other.min)).then_some(version)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_agree_on_the_highest_common_one() {
        let versions = |min, max| Versions { min, max };
        assert_eq!(versions(1, 3).agree(versions(2, 5)), Some(3));
        assert_eq!(versions(2, 5).agree(versions(1, 3)), Some(3));
        assert_eq!(versions(1, 1).agree(versions(1, 1)), Some(1));
        assert_eq!(versions(1, 2).agree(versions(3, 4)), None);
        assert_eq!(versions(3, 4).agree(versions(1, 2)), None);
    }
}
