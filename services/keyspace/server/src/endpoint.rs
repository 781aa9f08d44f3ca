//! [`Endpoint`]: one keyspace as every server has it: its connections, and the way to its present holder.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::StreamExt as _;
use holdfast_service_names::{KEYSPACE_POOL, server_address};
use holdfast_wire_etcd::Method;
use tokio::sync::{Semaphore, watch};
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

use crate::call::{Call, Inputs, Operation, Outputs};
use crate::connections::Connections;
use crate::greeting::Greeting;
use crate::keyspace::{Keyspace, Phase};
use crate::link::{self, Link, Silence};
use crate::resources::Resources;
use crate::settings::Settings;
use crate::{HOLDER_WITHIN, Route, Server, calls};

/// After the holder has not taken a connection. While that lasts, it doubles up to the second.
pub(crate) const PAUSE: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(800);
/// A keyspace without clients has no links.
const LINK_KEPT_FOR: Duration = Duration::from_secs(30);

pub(crate) struct Endpoint {
    pub server: Arc<Server>,
    pub route: Arc<Route>,
    pub resources: Resources,
    pub connections: Arc<Connections>,
    /// One permit, for long requests in JSON.
    pub parsing: Arc<Semaphore>,
    pub way: watch::Sender<Way>,
}

#[derive(Clone)]
pub(crate) enum Way {
    None,
    /// The holder is silent and has no successor, so this server may be the one that is cut off.
    Silent,
    /// It ends when these settings no longer admit the same clients.
    Calls(Holder, Arc<Settings>),
    /// The holder of this epoch has a version without links.
    Tunnel {
        holder: SocketAddr,
        epoch: u64,
    },
}

#[derive(Clone)]
pub(crate) enum Holder {
    Here(Arc<Keyspace>),
    /// Renewals have a link of their own, since on a slow network one long message can outlast a lease.
    There {
        calls: Arc<Link>,
        renewals: Arc<Link>,
    },
}

impl Endpoint {
    pub fn new(server: Arc<Server>, route: Arc<Route>, resources: Resources) -> Endpoint {
        let connections = Arc::new(Connections::new(resources.memory.clone()));
        let parsing = Arc::new(Semaphore::new(1));
        Endpoint { server, route, resources, connections, parsing, way: watch::Sender::new(Way::None) }
    }

    pub fn own_address(&self) -> IpAddr {
        self.server.config.listen.ip()
    }

    /// Waits until `pick` finds something in the way to the holder.
    pub async fn wait_for<T>(&self, pick: impl Fn(&Way) -> Option<T>) -> T {
        let mut way = self.way.subscribe();
        loop {
            if let Some(picked) = pick(&way.borrow_and_update()) {
                return picked;
            }
            let _ = way.changed().await;
        }
    }

    /// Keeps the way up to date, until the volume is gone.
    pub async fn follow_holder(self: Arc<Self>) {
        while let Some(volume) = self.route.volume() {
            let host = server_address(KEYSPACE_POOL, &volume.holder).map(|api| api.ip());
            let elsewhere = async {
                match host.filter(|host| *host != self.own_address()) {
                    Some(host) => self.keep_linked(SocketAddr::new(host, volume.port as u16), volume.epoch).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(keyspace) = self.route.opened() => self.call_here(keyspace).await,
                () = self.route.wait_for_end_of(volume.epoch) => {}
                () = elsewhere => {}
            }
            self.way.send_replace(Way::None);
            tokio::task::yield_now().await;
        }
    }

    async fn call_here(&self, keyspace: Arc<Keyspace>) {
        let settings = keyspace.settings();
        self.way.send_replace(Way::Calls(Holder::Here(Arc::clone(&keyspace)), Arc::clone(&settings)));
        tokio::select! {
            () = self.route.wait_for_closing_of(&keyspace) => {}
            () = keyspace.wait_for_revocation_of(&settings) => return,
        }
        // A server that ends cannot keep the last calls of its clients for a successor.
        if *self.server.is_stopping.borrow() {
            keyspace.wait_for_phase(Phase::Closed).await;
        }
    }

    /// It never returns.
    async fn keep_linked(&self, holder: SocketAddr, epoch: u64) {
        let mut counts = self.connections.subscribe();
        let mut pause = PAUSE;
        loop {
            let _ = counts.wait_for(|counts| counts.all > 0).await;
            let is_unused = async {
                while timeout(LINK_KEPT_FOR, counts.changed()).await.is_ok() || self.connections.count() > 0 {}
            };
            let failure = tokio::select! {
                () = is_unused => None,
                Err(error) = Box::pin(self.link(holder, epoch)) => Some(error),
            };
            let is_silent = failure.as_ref().is_some_and(anyhow::Error::is::<Silence>);
            let has_worked = self.way.send_replace(if is_silent { Way::Silent } else { Way::None }).has_holder();
            // A holder that has died refuses connections for a moment, which needs no warning.
            let has_lasted = is_silent || !has_worked && 2 * pause == PAUSE_MAX;
            if let Some(error) = failure.filter(|error| has_lasted || error.is::<Elapsed>()) {
                let volume = self.route.volume().map(|volume| volume.name);
                tracing::warn!(volume, %holder, "cannot reach the holder of a keyspace; trying again: {error:#}");
            }
            pause = if has_worked { PAUSE } else { PAUSE_MAX.min(2 * pause) };
            sleep(pause).await;
        }
    }

    /// Succeeds at once if the holder has a version without links.
    async fn link(&self, holder: SocketAddr, epoch: u64) -> Result<()> {
        let greet =
            |greeting: Greeting| timeout(HOLDER_WITHIN, greeting.send(self.own_address(), holder, self.route.id));
        let stream = match greet(Greeting::Link).await? {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                // A holder that is dying closes connections too.
                greet(Greeting::Tunnel).await??;
                self.way.send_replace(Way::Tunnel { holder, epoch });
                return Ok(());
            }
            greeted => greeted?,
        };
        let connect = |stream| link::connect(&self.server.config, stream, epoch);
        let (calls, renewals) =
            tokio::try_join!(connect(stream), async { connect(greet(Greeting::Link).await??).await })?;
        ensure!(calls.settings.admits_like(&renewals.settings), "the credentials of the keyspace have just changed");
        let holder = Holder::There { calls: Arc::clone(&calls.link), renewals: renewals.link };
        self.way.send_replace(Way::Calls(holder, Arc::new(calls.settings)));
        tokio::select! {
            Err(error) = calls.running => Err(error),
            Err(error) = renewals.running => Err(error),
            never = calls.link.report(&self.connections) => never,
        }
    }
}

impl Way {
    pub fn has_holder(&self) -> bool {
        !matches!(self, Way::None | Way::Silent)
    }
}

impl Holder {
    pub fn takes_calls(&self) -> bool {
        match self {
            Holder::Here(keyspace) => *keyspace.phase.borrow() != Phase::Closed,
            Holder::There { calls, renewals } => calls.takes_calls() && renewals.takes_calls(),
        }
    }

    /// The outputs are cut off if this holder is lost.
    pub fn start(self, call: Call, inputs: Inputs) -> Outputs {
        match self {
            Holder::Here(keyspace) => {
                let is_stream = matches!(
                    call.operation,
                    Operation::Api(
                        Method::Watch | Method::Observe | Method::HealthWatch | Method::RangeStream | Method::Snapshot
                    )
                );
                let outputs =
                    calls::start(Arc::clone(&keyspace), call, inputs).take_until(closing_of(&keyspace)).boxed();
                if is_stream { dropped_at(closing_of(&keyspace), outputs) } else { outputs }
            }
            Holder::There { renewals, .. } if call.operation == Operation::RENEWAL => renewals.start(call, inputs),
            Holder::There { calls, .. } => calls.start(call, inputs),
        }
    }
}

fn closing_of(keyspace: &Arc<Keyspace>) -> impl Future<Output = ()> + use<> {
    let keyspace = Arc::clone(keyspace);
    async move { keyspace.wait_for_phase(Phase::Closed).await }
}

/// A stream is not polled while its client does not read, and would keep the memory of a closed keyspace.
fn dropped_at(end: impl Future<Output = ()> + Send + 'static, outputs: Outputs) -> Outputs {
    let slot = Arc::new(tokio::sync::Mutex::new(Some(outputs)));
    let of_task = Arc::clone(&slot);
    let mut task = tokio::task::JoinSet::new();
    task.spawn(async move {
        end.await;
        of_task.lock().await.take();
    });
    let remaining = futures::stream::unfold((slot, task), |(slot, task)| async {
        let output = slot.lock().await.as_mut()?.next().await?;
        Some((output, (slot, task)))
    });
    remaining.boxed()
}
