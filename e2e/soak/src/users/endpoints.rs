//! [`Endpoints`]: calls the servers of a service in turn, so that each one has to show what another has acknowledged.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::runtime::{Builder, Runtime};

/// Then the client turns to the next server.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

pub struct Endpoints<C> {
    clients: Vec<C>,
    runtime: Runtime,
}

impl<C> Endpoints<C> {
    pub fn new(count: usize, client: impl Fn(usize) -> Result<C>) -> Result<Endpoints<C>> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let clients = runtime.block_on(async { (0..count).map(client).collect::<Result<_>>() })?;
        Ok(Endpoints { clients, runtime })
    }

    pub fn call<T>(&mut self, request: impl AsyncFnOnce(&C) -> Result<T>) -> Result<T> {
        self.clients.rotate_left(1);
        let answer = async { tokio::time::timeout(ANSWER_WITHIN, request(&self.clients[0])).await };
        self.runtime.block_on(answer).context("no answer")?
    }
}
