//! The date by which a service lets data expire. All times are in milliseconds.

/// The date advances at most twice as fast as time passes, so a wrong clock neither deletes all data nor ends a lock at once.
/// `elapsed` is by a monotonic clock.
pub fn advance_date(date: u64, now: u64, elapsed: u64) -> u64 {
    if date == 0 { now } else { now.clamp(date, date + 2 * elapsed) }
}
