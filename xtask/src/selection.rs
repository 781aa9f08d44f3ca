//! Decides which tests and suites a change runs. [`areas`] says what a path concerns, [`suites`] lists what there is
//! beyond `./test`, and [`schedule`] fills the time that is given. Only [`changes`] and [`history`] do I/O.

pub mod areas;
pub mod changes;
pub mod history;
pub mod schedule;
pub mod suites;
