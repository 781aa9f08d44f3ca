//! The `mio` tokens of the agent's event loops, so that no two sources share one.

use std::ops::Range;

use mio::{Token, Waker};

use crate::nbd::CONNECTIONS_MAX;

pub(crate) const SHUTDOWN: Token = Token(0);
pub(crate) const WAKER: Token = Token(1);
/// The control socket.
pub(crate) const CONTROL: Token = Token(2);
/// The connection to the keeper.
pub(crate) const KEEPER: Token = Token(3);
/// Tokens of control connections start here.
pub(crate) const CONTROL_FIRST: usize = 16;
/// Each attachment that is being made has one, and a host that starts makes all of them at once.
pub(crate) const CONTROL_CONNECTIONS_MAX: usize = 256;
/// One token per connection to a storage node; the volumes of one host never use more nodes than this.
pub(crate) const TRANSPORT: Range<usize> = 1024..2048;
/// Each volume gets [`VOLUME_TOKENS`] tokens, counted from here; none is used again.
pub(crate) const VOLUME_FIRST: usize = 1 << 16;
/// One token for the volume's NBD socket or device, and one for each NBD connection.
pub(crate) const VOLUME_TOKENS: usize = 1 + CONNECTIONS_MAX;

const _: () = assert!(CONTROL_FIRST + CONTROL_CONNECTIONS_MAX <= TRANSPORT.start && TRANSPORT.end <= VOLUME_FIRST);

/// Gives an event loop the token [`WAKER`].
pub(crate) fn wake(waker: &Waker) {
    if let Err(error) = waker.wake() {
        tracing::error!(%error, "failed to notify an event loop of the agent");
    }
}
