//! Has no code. Its manifest turns on every feature that some crate of the workspace needs of a library.
//!
//! Cargo gives a library the features that the selected packages ask for. So `cargo build`, `-p` and `--workspace` would
//! each compile it, and everything above it, once more. `cargo xtask features` checks that they do not.
