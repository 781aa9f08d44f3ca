//! Known bugs, compiled in only with debug assertions, to prove that the tests would find them.
//!
//! Each crate declares its own with [`bugs!`], in its module `bugs`. In a release build [`Bug::is_planted`] is a constant
//! `false` and the optimiser removes every planted branch. In other builds a test plants one bug in its own thread, so
//! that tests in other threads are not affected; a program with several threads plants the bug in all of them.

#![forbid(unsafe_code)]

/// Declares a constant for each bug, and `ALL`, their list. No two bugs of the workspace may have the same name.
#[macro_export]
macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident,)*) => {
        $($(#[$doc])* pub const $bug: $crate::Bug = $crate::Bug::of_constant(stringify!($bug));)*

        pub const ALL: &[$crate::Bug] = &[$($bug,)*];
    };
}

/// A bug, identified by the name of its constant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bug(&'static str);

impl Bug {
    #[doc(hidden)]
    pub const fn of_constant(constant: &'static str) -> Bug {
        Bug(constant)
    }

    /// The name of the bug on command lines: `skip-wal-flush` for `SKIP_WAL_FLUSH`.
    pub fn name(self) -> String {
        self.0.to_ascii_lowercase().replace('_', "-")
    }

    #[cfg(debug_assertions)]
    pub fn is_planted(self) -> bool {
        switch::is_planted(self)
    }

    #[cfg(not(debug_assertions))]
    #[inline]
    pub const fn is_planted(self) -> bool {
        false
    }
}

#[cfg(debug_assertions)]
mod switch {
    use std::cell::Cell;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::OnceLock;

    use super::Bug;

    thread_local! {
        static OF_THREAD: Cell<Option<Bug>> = const { Cell::new(None) };
    }
    static OF_PROCESS: OnceLock<Bug> = OnceLock::new();

    /// From now on this thread runs with `bug`, or with none.
    pub fn plant(bug: Option<Bug>) {
        OF_THREAD.set(bug);
    }

    /// Runs `call` with `bug`, and removes the bug however `call` ends: the thread may run another test next.
    pub fn with<T>(bug: Bug, call: impl FnOnce() -> T) -> T {
        struct Planted;

        impl Drop for Planted {
            fn drop(&mut self) {
                plant(None);
            }
        }

        plant(Some(bug));
        let _planted = Planted;
        call()
    }

    /// Requires that a test which passes otherwise fails with `bug`.
    ///
    /// # Panics
    /// If the test passes.
    #[track_caller]
    pub fn must_find<T>(bug: Bug, test: impl FnOnce() -> T) {
        let found = with(bug, || catch_unwind(AssertUnwindSafe(test)).is_err());
        assert!(found, "{} is not found", bug.name());
    }

    /// From now on every thread runs with `bug`, until the process exits.
    ///
    /// # Panics
    /// If another bug is planted in the process already.
    pub fn plant_everywhere(bug: Bug) {
        assert_eq!(*OF_PROCESS.get_or_init(|| bug), bug, "only one bug can be planted at a time");
    }

    pub fn is_planted(bug: Bug) -> bool {
        OF_THREAD.get() == Some(bug) || OF_PROCESS.get() == Some(&bug)
    }
}

#[cfg(debug_assertions)]
pub use switch::{must_find, plant, plant_everywhere, with};

#[cfg(test)]
mod tests {
    bugs! {
        PAUSE_WITHOUT_LIMIT,
        S3_CHANGE_REPEATED,
    }

    #[test]
    fn a_bug_is_named_after_its_constant() {
        let names: Vec<String> = ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names, ["pause-without-limit", "s3-change-repeated"]);
    }

    #[cfg(debug_assertions)]
    #[test]
    fn only_the_chosen_bug_is_planted_and_only_during_the_call() {
        super::with(PAUSE_WITHOUT_LIMIT, || {
            assert!(PAUSE_WITHOUT_LIMIT.is_planted());
            assert!(!S3_CHANGE_REPEATED.is_planted());
        });
        assert!(!PAUSE_WITHOUT_LIMIT.is_planted());
    }
}
