//! [`Loads`]: the requests to each volume over the last hour, from the counters of agents and servers.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// With 16 bytes for each slot, a volume in use takes 2 KiB.
const SLOT: Duration = Duration::from_secs(30);
const SLOTS_MAX: usize = 120;
/// The key of the sum of all volumes.
pub const TOTAL: &str = "";

/// Since the start of the process that counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub requests: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// The sum over all requests.
    pub latency_us: u64,
}

#[derive(Debug, Default)]
pub struct Readings {
    /// By a name of the process, and then by the identifier of a volume, the name of an S3 store, or the label of the first
    /// part of a table store.
    pub counters: BTreeMap<String, BTreeMap<String, Counters>>,
    /// The number of processes that did not answer.
    pub silent: usize,
}

/// For each second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rates {
    pub requests: f32,
    pub read_bytes: f32,
    pub written_bytes: f32,
    latency_us: f32,
}

#[derive(Debug, Default)]
pub struct Loads {
    previous: Option<(Instant, Readings)>,
    /// The end and the duration of each slot, oldest first.
    slots: VecDeque<(Instant, Duration)>,
    /// The last entry of each belongs to the last slot. A volume without any request has none.
    series: BTreeMap<String, VecDeque<Rates>>,
    /// Between the last two readings.
    current: BTreeMap<String, Rates>,
}

impl Rates {
    /// The mean time of a request; `None` if there was none, or it is not measured.
    pub fn latency_ms(&self) -> Option<f32> {
        (self.requests > 0.0 && self.latency_us > 0.0).then(|| self.latency_us / self.requests / 1000.0)
    }

    /// Adds `other` times `weight` to this times `own_weight`.
    fn mix(&mut self, own_weight: f32, other: Rates, weight: f32) {
        self.requests = self.requests * own_weight + other.requests * weight;
        self.read_bytes = self.read_bytes * own_weight + other.read_bytes * weight;
        self.written_bytes = self.written_bytes * own_weight + other.written_bytes * weight;
        self.latency_us = self.latency_us * own_weight + other.latency_us * weight;
    }
}

impl Loads {
    /// `None`: there are no two readings yet.
    pub fn current(&self, key: &str) -> Option<Rates> {
        (!self.slots.is_empty()).then(|| self.current.get(key).copied().unwrap_or_default())
    }

    pub fn silent(&self) -> usize {
        self.previous.as_ref().map_or(0, |(_, readings)| readings.silent)
    }

    /// The duration and the rates of each slot, oldest first.
    pub fn history(&self, key: &str) -> Vec<(Duration, Rates)> {
        let known = self.series.get(key).into_iter().flatten().copied().rev();
        let rates = known.chain(std::iter::repeat(Rates::default()));
        let mut history: Vec<_> = self.slots.iter().rev().map(|(_, duration)| *duration).zip(rates).collect();
        history.reverse();
        history
    }

    pub fn note(&mut self, now: Instant, readings: Readings) {
        if let Some((before, previous)) = self.previous.take().filter(|(before, _)| now > *before) {
            self.current = rates_between(&previous, &readings, now - before);
            self.extend_history(now, now - before);
        }
        self.previous = Some((now, readings));
    }

    fn extend_history(&mut self, now: Instant, elapsed: Duration) {
        if self.slots.back().is_none_or(|(_, duration)| *duration >= SLOT) {
            self.slots.push_back((now, Duration::ZERO));
            while self.slots.len() > SLOTS_MAX || now - self.slots[0].0 >= SLOT * SLOTS_MAX as u32 {
                self.slots.pop_front();
            }
            self.series.retain(|_, series| {
                series.drain(..(series.len() + 1).saturating_sub(self.slots.len()));
                series.push_back(Rates::default());
                series.iter().any(|rates| rates.requests > 0.0)
            });
        }
        let slot = self.slots.back_mut().expect("there is a slot");
        *slot = (now, slot.1 + elapsed);
        let weight = elapsed.div_duration_f32(slot.1);
        for key in self.current.keys() {
            self.series.entry(key.clone()).or_insert_with(|| [Rates::default()].into());
        }
        for (key, series) in &mut self.series {
            let last = series.back_mut().expect("a series is never empty");
            last.mix(1.0 - weight, self.current.get(key).copied().unwrap_or_default(), weight);
        }
    }
}

/// A process that has started again, or that one of the readings lacks, counts from the next reading on.
fn rates_between(previous: &Readings, readings: &Readings, elapsed: Duration) -> BTreeMap<String, Rates> {
    let mut rates: BTreeMap<String, Rates> = BTreeMap::new();
    for (process, counters) in &readings.counters {
        let Some(previous) = previous.counters.get(process) else { continue };
        for (key, now) in counters {
            let Some(before) = previous.get(key).filter(|before| now.requests > before.requests) else { continue };
            let grown = |figure: fn(&Counters) -> u64| figure(now).saturating_sub(figure(before)) as f32;
            let amounts = Rates {
                requests: grown(|counters| counters.requests),
                read_bytes: grown(|counters| counters.read_bytes),
                written_bytes: grown(|counters| counters.written_bytes),
                latency_us: grown(|counters| counters.latency_us),
            };
            for key in [key, TOTAL] {
                rates.entry(key.to_owned()).or_default().mix(1.0, amounts, 1.0 / elapsed.as_secs_f32());
            }
        }
    }
    rates
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readings(requests: &[(&str, u64)]) -> Readings {
        let counters = |requests| Counters { requests, latency_us: 2000 * requests, ..Counters::default() };
        let of = |(agent, requests): &(&str, u64)| (agent.to_string(), [("v".to_owned(), counters(*requests))].into());
        Readings { counters: requests.iter().map(of).collect(), silent: 0 }
    }

    #[test]
    fn agents_are_summed_and_a_restart_makes_no_peak() {
        let (start, mut loads) = (Instant::now(), Loads::default());
        let mut at = |seconds, requests: &[(&str, u64)]| {
            loads.note(start + Duration::from_secs(seconds), readings(requests));
            loads.current("v").map(|rates| (rates.requests, rates.latency_ms()))
        };
        assert_eq!(at(0, &[("a", 1000), ("b", 0)]), None);
        assert_eq!(at(8, &[("a", 1080), ("b", 80)]), Some((20.0, Some(2.0))));
        assert_eq!(at(16, &[("a", 5), ("c", 9999)]), Some((0.0, None)));
        assert_eq!(loads.history(TOTAL)[0].1.requests, 10.0, "the mean of the slot");
    }

    #[test]
    fn an_hour_is_kept_and_a_volume_without_requests_takes_no_memory() {
        let (start, mut loads) = (Instant::now(), Loads::default());
        (0..200).for_each(|slot| loads.note(start + SLOT * slot, readings(&[("a", u64::from(slot) * 30)])));
        assert_eq!((loads.series["v"].len(), loads.history("v").len()), (SLOTS_MAX, SLOTS_MAX));
        assert!(loads.history("v").iter().all(|(_, rates)| (rates.requests - 1.0).abs() < 0.001));
        (200..330).for_each(|slot| loads.note(start + SLOT * slot, readings(&[("a", 6000)])));
        assert!(loads.series.is_empty());
    }
}
