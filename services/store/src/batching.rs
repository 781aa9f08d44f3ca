//! Lets the messages of a stream of gRPC leave together.

use futures::{FutureExt as _, Stream, StreamExt as _, stream};

/// After a pause, the first message waits until the other tasks that can run have added theirs. The runtime would otherwise
/// send each one at once, with a frame, a TLS record and a system call of its own. An idle server adds no delay.
pub(crate) fn in_batches<T>(messages: impl Stream<Item = T>) -> impl Stream<Item = T> {
    stream::unfold(Box::pin(messages.peekable()), |mut messages| async {
        if let Some(waiting_message) = messages.next().now_or_never() {
            return Some((waiting_message?, messages));
        }
        let first_message = messages.next().await?;
        // This takes the waker from the stream, so that the second message does not end the wait.
        messages.as_mut().peek().now_or_never();
        tokio::task::yield_now().await;
        Some((first_message, messages))
    })
    .fuse()
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_messages_of_tasks_that_can_run_leave_together() {
        let receiving = tokio::spawn(async {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            for sender in vec![sender; 8] {
                tokio::spawn(async move { sender.send(()) });
            }
            let batches = in_batches(stream::poll_fn(move |context| receiver.poll_recv(context))).ready_chunks(8);
            batches.collect::<Vec<_>>().await
        });
        assert_eq!(receiving.await.unwrap(), [[(); 8]]);
    }
}
