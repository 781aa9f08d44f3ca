//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A node starts every read that a client asks for, and closes the connection if the replies do not fit into its queue.
    REPLIES_UNLIMITED,
    /// A node does not forget a connection that it has closed itself.
    CLOSED_CONNECTION_KEPT,
}
