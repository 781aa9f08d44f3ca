//! The names of calls in metrics and in the access log.

use holdfast_wire_share::file::{Change, Query};
use holdfast_wire_share::message::Call;

pub(crate) fn name_of(call: &Call) -> &'static str {
    match call {
        Call::Open { .. } => "Open",
        Call::Write { .. } | Call::NumberedWrite(_) => "Write",
        Call::Lock { .. } => "Lock",
        Call::TestLock { .. } => "TestLock",
        Call::Query(query) => match query {
            Query::Lookup { .. } => "Lookup",
            Query::Attributes { .. } => "Attributes",
            Query::ReadLink { .. } => "ReadLink",
            Query::ReadDirectory { .. } => "ReadDirectory",
            Query::Xattr { .. } => "Xattr",
            Query::XattrNames { .. } => "XattrNames",
            Query::Usage => "Usage",
            Query::Read { .. } => "Read",
            Query::Seek { .. } => "Seek",
        },
        Call::Change { change, .. } => match change {
            Change::Create { .. } | Change::CreateUnnamed { .. } => "Create",
            Change::Link { .. } => "Link",
            Change::Remove { .. } => "Remove",
            Change::Rename { .. } => "Rename",
            Change::SetAttributes { .. } => "SetAttributes",
            Change::SetXattr { .. } => "SetXattr",
            Change::Allocate { .. } => "Allocate",
            Change::Append { .. } => "Append",
        },
    }
}
