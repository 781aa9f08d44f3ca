//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// The note of a device keeps the nodes of the attach command, wherever the replicas move.
    NOTE_KEEPS_FIRST_NODES,
    /// A keeper that ends while its answer is overdue gets no successor.
    HUNG_KEEPER_NOT_REPLACED,
}
