//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A data volume accepts a write for a former generation of a segment.
    S3_GENERATION_UNCHECKED,
    /// A gateway takes a piece for stored although its write has failed.
    S3_WRITE_FAILURE_IGNORED,
    /// A part of a piece is returned without a comparison with its hashes.
    S3_SLICE_UNCHECKED,
}
