//! Plots of the load, as SVG.

use std::fmt::Write as _;
use std::time::Duration;

use holdfast_types::units::format_size;
use maud::{Markup, html};

use super::parts::duration;
use crate::load::{Loads, Rates};

/// The axis is the shortest of these that has the whole history, in seconds.
const SPANS: [f32; 3] = [300.0, 900.0, 3600.0];

type Value = fn(&Rates) -> Option<f32>;

struct Plot {
    title: &'static str,
    /// The name of each line if there are two, and its value.
    lines: &'static [(&'static str, Value)],
    format: fn(f32) -> String,
}

const PLOTS: [Plot; 3] = [
    Plot {
        title: "Requests",
        lines: &[("", |rates| Some(rates.requests))],
        format: |value| format!("{}/s", number(value)),
    },
    Plot {
        title: "Throughput",
        lines: &[("read", |rates| Some(rates.read_bytes)), ("written", |rates| Some(rates.written_bytes))],
        format: |value| format!("{}/s", format_size(value as u64)),
    },
    Plot { title: "Mean latency", lines: &[("", Rates::latency_ms)], format: |value| format!("{value:.2} ms") },
];

pub fn number(value: f32) -> String {
    if value == 0.0 || value >= 10.0 { format!("{value:.0}") } else { format!("{value:.1}") }
}

pub fn load(loads: &Loads, key: &str) -> Markup {
    let history = loads.history(key);
    html! {
        @match loads.current(key) {
            None => p.muted { "The first measurement takes a few seconds." },
            Some(_) if history.iter().all(|(_, rates)| rates.requests == 0.0) => p.muted {
                "No requests in the last " (duration(history.iter().map(|(time, _)| *time).sum())) "."
            },
            Some(current) => div.plots { @for plot in &PLOTS { (plot.html(&current, &history)) } },
        }
        @if loads.silent() > 0 {
            p.muted { "The figures may be too low, because some agents or servers do not answer (" (loads.silent()) ")." }
        }
    }
}

impl Plot {
    fn html(&self, current: &Rates, history: &[(Duration, Rates)]) -> Markup {
        let values = self.lines.iter().flat_map(|(_, value)| history.iter().filter_map(|(_, rates)| value(rates)));
        let peak = values.chain(self.lines.iter().filter_map(|(_, value)| value(current))).fold(0.0, f32::max);
        let known: f32 = history.iter().map(|(time, _)| time.as_secs_f32()).sum();
        let span = SPANS.into_iter().find(|span| *span >= known).unwrap_or(SPANS[2]);
        let minutes = span / 60.0;
        html! {
            figure {
                figcaption {
                    span.label { (self.title) }
                    @for (number, (name, value)) in self.lines.iter().enumerate() {
                        span {
                            strong { (value(current).map_or("–".to_owned(), self.format)) }
                            @if !name.is_empty() { " " span class={ "key line-" (number) } { (name) } }
                        }
                    }
                }
                svg.plot viewBox="0 0 600 100" preserveAspectRatio="none" role="img"
                    aria-label={ (self.title) " of the last " (minutes) " minutes, at most " ((self.format)(peak)) } {
                    @for (number, (_, value)) in self.lines.iter().enumerate() {
                        path class={ "line-" (number) } d=(steps(history, *value, span, peak)) {}
                    }
                }
                div.axis { span { (minutes) " min ago" } span { "peak " ((self.format)(peak)) } span { "now" } }
            }
        }
    }
}

/// One step for each slot, from the right edge backwards. A slot without a value is a gap.
fn steps(history: &[(Duration, Rates)], value: Value, span: f32, peak: f32) -> String {
    let (mut path, mut x, mut is_drawing) = (String::new(), 600.0, false);
    for (time, rates) in history.iter().rev() {
        let start = (x - 600.0 * time.as_secs_f32() / span).max(0.0);
        if let Some(value) = value(rates) {
            let y = 98.0 - 90.0 * value / peak.max(f32::MIN_POSITIVE);
            let command = if is_drawing { 'L' } else { 'M' };
            write!(path, "{command}{x:.0} {y:.0}H{start:.0}").expect("writing to a string cannot fail");
        }
        (x, is_drawing) = (start, value(rates).is_some());
    }
    path
}
