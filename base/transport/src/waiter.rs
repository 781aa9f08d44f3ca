//! [`Waiter`]: waits for the events of a `mio::Poll`, and polls for a moment before it sleeps.
//!
//! A request passes several threads, each of which sleeps for less time than it takes to wake an idle processor, above
//! all in a virtual machine. So a thread whose last wait was short keeps its processor awake, and yields it to every
//! thread that can run. A thread that is idle, busy, or on a crowded host does not poll.

use std::time::{Duration, Instant};
use std::{env, io, thread};

use mio::{Events, Poll};

use crate::transport::Transport;

/// Sets the longest time of polling in microseconds; 0 turns it off.
const VARIABLE: &str = "HOLDFAST_POLL_MICROSECONDS";
/// About what a durable write to an SSD takes.
const WINDOW: Duration = Duration::from_micros(200);
const WINDOW_MAX: Duration = Duration::from_millis(10);
/// Turns with more work than this are limited by the processors, not by wake-ups. Polling would only delay them.
const WORK_MAX: Duration = Duration::from_micros(150);
/// Polling then pauses this many times as long as the turn took.
const WORK_PAUSE_FACTOR: u32 = 10;
/// If the processor returns later than this, another thread has used a whole time slice. A sleeping thread would have
/// interrupted it.
const YIELD_MAX: Duration = Duration::from_millis(1);
/// Polling then pauses this many times as long, which bounds the share of the time that is lost in this way.
const YIELD_PAUSE_FACTOR: u32 = 30;
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub struct Waiter {
    window: Duration,
    last_wait_ended: Instant,
    /// The last wait was short enough to expect another such.
    was_short: bool,
    paused_until: Instant,
}

impl Waiter {
    /// It does not poll if the process may use less than two processors: a limit would be spent on waiting.
    ///
    /// # Errors
    /// The variable of the environment has an invalid value.
    pub fn from_environment() -> io::Result<Waiter> {
        let has_processors = thread::available_parallelism().is_ok_and(|count| count.get() > 1);
        let window = match env::var_os(VARIABLE) {
            Some(text) => parse(&text.to_string_lossy())?,
            None if has_processors => WINDOW,
            None => Duration::ZERO,
        };
        Ok(Waiter::new(window, Instant::now()))
    }

    fn new(window: Duration, now: Instant) -> Waiter {
        Waiter { window, last_wait_ended: now, was_short: false, paused_until: now }
    }

    /// As [`Poll::poll`]. It also ends when the transport of this thread has work for which there is no event.
    pub fn wait(
        &mut self,
        poll: &mut Poll,
        events: &mut Events,
        mut transport: Option<&mut Transport>,
        timeout: Option<Duration>,
    ) -> io::Result<()> {
        let begun = Instant::now();
        let until = begun + self.polls_for(begun).min(timeout.unwrap_or(Duration::MAX));
        let mut now = begun;
        // What waits in an io_uring is submitted before the processor is given away. A read from memory ends at once.
        if let Some(transport) = transport.as_mut().filter(|transport| now < until && transport.has_uring())
            && transport.poll_once(poll, events)?
        {
            self.on_waited(begun, Instant::now());
            return Ok(());
        }
        while now < until {
            thread::yield_now();
            let has_work = match &mut transport {
                Some(transport) => transport.poll_once(poll, events)?,
                None => poll.poll(events, Some(Duration::ZERO)).map(|()| !events.is_empty())?,
            };
            let before = std::mem::replace(&mut now, Instant::now());
            self.on_yielded(before, now);
            if has_work {
                self.on_waited(begun, now);
                return Ok(());
            }
        }
        let timeout = timeout.map(|timeout| timeout.saturating_sub(now - begun));
        let result = match transport {
            Some(transport) => transport.sleep(poll, events, timeout),
            None => poll.poll(events, timeout),
        };
        self.on_waited(begun, Instant::now());
        result
    }

    /// Begins a wait.
    fn polls_for(&mut self, now: Instant) -> Duration {
        self.pause_if_longer(now, now - self.last_wait_ended, WORK_MAX, WORK_PAUSE_FACTOR);
        if self.was_short && now >= self.paused_until { self.window } else { Duration::ZERO }
    }

    fn on_yielded(&mut self, before: Instant, now: Instant) {
        self.pause_if_longer(now, now - before, YIELD_MAX, YIELD_PAUSE_FACTOR);
    }

    fn pause_if_longer(&mut self, now: Instant, took: Duration, max: Duration, factor: u32) {
        if took > max {
            self.paused_until = self.paused_until.max(now + (took * factor).min(PAUSE_MAX));
        }
    }

    /// A wait with sleep includes the wake-ups of all threads on the way, which polling would save.
    fn on_waited(&mut self, begun: Instant, now: Instant) {
        (self.last_wait_ended, self.was_short) = (now, now - begun < self.window * 3);
    }
}

fn parse(text: &str) -> io::Result<Duration> {
    let window = text.trim().parse().ok().map(Duration::from_micros).filter(|window| *window <= WINDOW_MAX);
    let refusal = || format!("{VARIABLE} is {text:?}: give a number from 0 to {}", WINDOW_MAX.as_micros());
    window.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, refusal()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_thread_with_short_waits_and_little_work_polls() {
        let start = Instant::now();
        let at = |microseconds| start + Duration::from_micros(microseconds);
        let mut waiter = Waiter::new(WINDOW, start);
        assert_eq!(waiter.polls_for(at(0)), Duration::ZERO);
        waiter.on_waited(at(0), at(300));
        assert_eq!([at(350), at(500)].map(|now| waiter.polls_for(now)), [WINDOW, Duration::ZERO]);
        waiter.on_waited(at(500), at(600));
        assert_eq!(waiter.polls_for(at(610)), Duration::ZERO, "a short turn between long ones");
        waiter.on_waited(at(610), at(100_000));
        assert_eq!(waiter.polls_for(at(100_001)), Duration::ZERO, "heartbeats alone cause no polling");
    }

    #[test]
    fn polling_pauses_when_another_thread_keeps_the_processor() {
        let start = Instant::now();
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        let mut waiter = Waiter::new(WINDOW, start);
        waiter.on_yielded(at(0), at(3));
        for (now, expected) in [(at(92), Duration::ZERO), (at(93), WINDOW)] {
            waiter.on_waited(now, now);
            assert_eq!(waiter.polls_for(now), expected);
        }
    }

    #[test]
    fn an_invalid_window_is_refused_by_name() {
        assert_eq!(parse(" 0 ").unwrap(), Duration::ZERO);
        for text in ["", "50us", "-1", "10001"] {
            assert!(parse(text).unwrap_err().to_string().starts_with(VARIABLE), "{text:?}");
        }
    }
}
