//! [`Requests`]: counts and times the requests of one service, and writes its access log.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_wire_api::http::Distribution;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::Level;

/// The target of the access log, whose lines have the level `debug`.
pub const ACCESS_LOG: &str = "access_log";
const SUCCESS: &str = "OK";
/// The client has left, or the server has closed the connection.
const UNANSWERED: &str = "Unanswered";
/// From a cached read to the time after which clients give up.
const BOUNDS_SECONDS: [f64; 12] =
    [0.00025, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, f64::INFINITY];

#[derive(Clone, Default)]
pub struct Requests(Arc<Mutex<Counts>>);

/// By the name of the method. Methods and codes come from fixed lists, never from a client.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counts(pub(crate) BTreeMap<Cow<'static, str>, MethodCounts>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct MethodCounts {
    pub by_code: BTreeMap<Cow<'static, str>, u64>,
    by_bound: [u64; BOUNDS_SECONDS.len()],
    time: Duration,
}

/// A request that is under way. It is counted when it is dropped.
pub struct Request {
    pub method: &'static str,
    requests: Requests,
    began: Instant,
    code: Cow<'static, str>,
    client: Option<String>,
    path: Option<String>,
}

impl Requests {
    pub fn counts(&self) -> Counts {
        self.0.lock().clone()
    }

    pub fn begin(&self, method: &'static str) -> Request {
        Request {
            method,
            requests: self.clone(),
            began: Instant::now(),
            code: UNANSWERED.into(),
            client: None,
            path: None,
        }
    }
}

impl MethodCounts {
    pub fn durations(&self) -> Distribution {
        Distribution { sum: self.time.as_secs_f64(), buckets: BOUNDS_SECONDS.into_iter().zip(self.by_bound).collect() }
    }
}

impl Request {
    /// For the access log: a user, the identifier of a key, or a host.
    pub fn set_client(&mut self, client: &str) {
        self.client = text_for_log(client);
    }

    /// For the access log.
    pub fn set_path(&mut self, path: impl Display) {
        self.path = text_for_log(path);
    }

    /// `error`: the code of its protocol, if it has failed.
    pub fn end(mut self, error: Option<impl Debug>) {
        self.code = error.map_or(SUCCESS.into(), |code| format!("{code:?}").into());
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        let Request { method, code, client, path, .. } = &*self;
        tracing::debug!(target: ACCESS_LOG, method, %code, took_us = took.as_micros() as u64, client, path);
        let mut counts = self.requests.0.lock();
        let counts = counts.0.entry(self.method.into()).or_default();
        *counts.by_code.entry(std::mem::take(&mut self.code)).or_default() += 1;
        counts.by_bound[BOUNDS_SECONDS.partition_point(|bound| *bound < took.as_secs_f64())] += 1;
        counts.time += took;
    }
}

fn text_for_log(text: impl Display) -> Option<String> {
    tracing::enabled!(target: ACCESS_LOG, Level::DEBUG).then(|| text.to_string())
}
