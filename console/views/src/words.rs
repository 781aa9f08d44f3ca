//! The enumerations of the API, each value with its word.

use holdfast_wire_api::v1;
use serde::{Serialize, Serializer};

/// Defines an enumeration with the variants of that of the API. It is serialized as its word.
macro_rules! words {
    ($($name:ident { $($variant:ident $word:literal),+ $(,)? })+) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($variant,)+
        }

        impl $name {
            pub fn word(self) -> &'static str {
                match self {
                    $($name::$variant => $word,)+
                }
            }
        }

        impl From<v1::$name> for $name {
            fn from(value: v1::$name) -> $name {
                match value {
                    $(v1::$name::$variant => $name::$variant,)+
                }
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.word())
            }
        }
    )+};
}

words! {
    Access { Exclusive "exclusive", Writer "writer", Reader "reader" }
    BalanceMode { Unspecified "unknown", Off "off", Needed "needed", Full "full" }
    DiskLife { Unspecified "unknown", Active "active", Removing "removing", Removed "removed", Lost "lost" }
    MoveState {
        Unspecified "unknown", Planned "planned", NotAllowed "not-allowed", Copying "copying", Cancelling "cancelling",
    }
    NodeState {
        Unspecified "unknown", Active "active", Draining "draining", Removing "removing", Removed "removed", Away "away",
    }
    RebuildPhase { Unspecified "unknown", Waiting "waiting", Copying "copying", Done "done" }
    ReplicaCondition {
        Unspecified "unknown", Healthy "healthy", Creating "creating", CatchingUp "catching-up", Rebuilding "rebuilding",
        Learner "learner", Unreachable "unreachable", Stopped "stopped", Lost "lost",
    }
    ReplicaRole { Unspecified "unknown", Leader "leader", Follower "follower", Candidate "candidate", Learner "learner" }
    VolumeHealth { Unspecified "unknown", Healthy "healthy", Degraded "degraded", Unavailable "unavailable" }
    VolumeState { Unspecified "unknown", Creating "creating", Ready "ready", Deleting "deleting" }
}
