//! [`Reason`]: why something is not as requested, as a code that programs compare.
//!
//! Every process that reports a reason uses these codes: refused requests to storage nodes, `holdfast explain`, the
//! conditions of Kubernetes objects, and the health of volumes that the CSI driver reports. The table in
//! `table.rs` gives each code a meaning and an action. `docs/reference/conditions.md` is generated from it.
//!
//! Codes are public: a code is never renamed or used for something else.

#![forbid(unsafe_code)]

use std::fmt;
use std::str::FromStr;

/// Where a reason is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// A condition of a StorageCluster, by its type.
    Cluster(&'static str),
    /// A condition of a Volume.
    Volume(&'static str),
    /// A condition of a StorageNode.
    Node(&'static str),
    /// A condition of a StorageDisk.
    Disk(&'static str),
    /// A condition of a BackupStore.
    Store(&'static str),
    /// A condition of a VolumeBackup.
    Backup(&'static str),
    /// A condition of a VolumeBackupSchedule.
    Schedule(&'static str),
    /// A condition of a VolumeRevert.
    Revert(&'static str),
    /// A condition of a VolumeSnapshotSchedule.
    SnapshotSchedule(&'static str),
    /// A condition of a VolumeMirror.
    Mirror(&'static str),
    /// A condition of a Keyspace.
    Keyspace(&'static str),
    /// A condition of an S3Store.
    S3(&'static str),
    /// A condition of a BucketClaim.
    Bucket(&'static str),
    /// A condition of a TableStore.
    Tables(&'static str),
    /// An event that no condition expresses.
    Event,
    /// A request that a storage node refused; also `status.lastError` of a Volume.
    Refusal,
    /// `holdfast explain` and `holdfast status`.
    Explain,
    /// The health of a volume or of its storage, as the CSI driver reports it.
    Health,
}

/// What a reason means in some places. Both texts are for people: one sentence or less, without a capital letter and a
/// full stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meaning {
    pub places: &'static [Place],
    pub text: &'static str,
    pub action: &'static str,
}

/// Defines [`Reason`] from a table. Each entry has the variant, its code, and for each group of places the meaning and
/// the action.
macro_rules! reasons {
    ($($variant:ident $code:literal {
        $([$($place:expr),+ $(,)?] $text:literal => $action:literal;)+
    })+) => {
        /// Why something is not as requested.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $($variant,)+
        }

        impl Reason {
            pub const ALL: &'static [Reason] = &[$(Reason::$variant,)+];

            /// The code, as programs and people see it.
            pub const fn code(self) -> &'static str {
                match self {
                    $(Reason::$variant => $code,)+
                }
            }

            /// What the reason means in each place where it is reported.
            pub const fn meanings(self) -> &'static [Meaning] {
                match self {
                    $(Reason::$variant => &[$(Meaning { places: &[$($place),+], text: $text, action: $action }),+],)+
                }
            }
        }
    };
}

mod obstacle;
mod table;

pub use obstacle::Obstacle;
pub use table::Reason;

impl Reason {
    /// What the reason means in this place. If it is not expected there, another of its meanings.
    pub fn meaning_at(self, place: Place) -> &'static Meaning {
        let meanings = self.meanings();
        meanings.iter().find(|meaning| meaning.places.contains(&place)).unwrap_or(&meanings[0])
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.code())
    }
}

/// The text is no code that this version knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown reason code")]
pub struct UnknownReason;

impl FromStr for Reason {
    type Err = UnknownReason;

    fn from_str(text: &str) -> Result<Reason, UnknownReason> {
        Reason::ALL.iter().copied().find(|reason| reason.code() == text).ok_or(UnknownReason)
    }
}

/// The reason code that another process sent. A newer process may have codes that this one does not know: they keep
/// their text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReasonCode {
    Known(Reason),
    Unknown(String),
}

impl ReasonCode {
    pub fn parse(text: &str) -> ReasonCode {
        text.parse().map_or_else(|UnknownReason| ReasonCode::Unknown(text.to_owned()), ReasonCode::Known)
    }

    pub fn as_str(&self) -> &str {
        match self {
            ReasonCode::Known(reason) => reason.code(),
            ReasonCode::Unknown(text) => text,
        }
    }
}

impl From<Reason> for ReasonCode {
    fn from(reason: Reason) -> ReasonCode {
        ReasonCode::Known(reason)
    }
}

impl fmt::Display for ReasonCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn codes_are_unique_and_parse_to_their_reason() {
        let codes: BTreeSet<&str> = Reason::ALL.iter().map(|reason| reason.code()).collect();
        assert_eq!(codes.len(), Reason::ALL.len());
        for reason in Reason::ALL {
            assert_eq!(reason.code().parse(), Ok(*reason));
            assert_eq!(ReasonCode::parse(reason.code()), ReasonCode::Known(*reason));
        }
    }

    #[test]
    fn an_unknown_code_keeps_its_text() {
        for text in ["OfTheNextVersion", "", "noplacement"] {
            assert_eq!(text.parse::<Reason>(), Err(UnknownReason));
            assert_eq!(ReasonCode::parse(text).as_str(), text);
        }
    }

    /// Kubernetes limits reasons of conditions to this format, and headers of gRPC to printable ASCII.
    #[test]
    fn codes_are_words() {
        for reason in Reason::ALL {
            let code = reason.code();
            assert!(code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_alphabetic()), "{code}");
            assert!(code.starts_with(|first: char| first.is_ascii_uppercase()), "{code}");
        }
    }

    #[test]
    fn a_reason_has_one_meaning_at_each_place() {
        for reason in Reason::ALL {
            let places: Vec<Place> = reason.meanings().iter().flat_map(|meaning| meaning.places).copied().collect();
            for (number, place) in places.iter().enumerate() {
                assert!(!places[..number].contains(place), "{reason} has two meanings at {place:?}");
                assert!(reason.meaning_at(*place).places.contains(place));
            }
        }
    }

    /// The texts are cells of a table and parts of sentences.
    #[test]
    fn texts_are_phrases() {
        for text in Reason::ALL.iter().flat_map(|reason| reason.meanings()).flat_map(|m| [m.text, m.action]) {
            assert!(!text.is_empty() && !text.ends_with('.') && !text.contains(['|', '\n']), "{text}");
            assert!(!text.starts_with(' ') && !text.contains("  "), "{text}");
        }
    }
}
