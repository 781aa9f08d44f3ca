//! [`Mirror`]: a mirror as one of its sites sees it.

use std::time::SystemTime;

use crate::Reason;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Mirror {
    /// `primary`, `standby` or `fenced`; empty: it has none yet.
    pub role: &'static str,
    pub term: Option<u64>,
    /// Of the last point that this site has.
    pub point_time: Option<SystemTime>,
    pub members: Vec<String>,
    pub problem: Option<Reason>,
}
