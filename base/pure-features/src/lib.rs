//! Has no code. Like `holdfast-features`, but only for libraries without I/O, so that pure crates may depend on it.
