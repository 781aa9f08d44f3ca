//! The signals that ask a process to stop.

use std::io;

use tokio::signal::unix::{SignalKind, signal};

/// Returns a future that is ready once the process has received SIGTERM or SIGINT.
///
/// From this call on, for the life of the process, these signals do not end it, and one that arrives before the first
/// poll is not lost. The first process of a container gets them only because of this.
///
/// # Panics
/// Outside of a runtime.
pub fn termination() -> io::Result<impl Future<Output = ()> + Send + Unpin + 'static> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(Box::pin(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_signal_before_the_first_poll_is_not_lost() {
        for number in [libc::SIGTERM, libc::SIGINT] {
            let terminated = termination().unwrap();
            // SAFETY: raise(3) touches no memory, and the signal has a handler.
            assert_eq!(unsafe { libc::raise(number) }, 0);
            terminated.await;
        }
    }
}
