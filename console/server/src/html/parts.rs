//! Small parts of pages: states, times, amounts and problems.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, SecondsFormat};
use holdfast_types::units::format_size;
use holdfast_views::service::NEARLY_FULL_PERCENT;
use maud::{Markup, html};

use crate::action::Kind;
use crate::problems::Problem;
use crate::query::Query;
use crate::severity::Severity;
use crate::state::Since;

/// Each severity has a shape of its own, so that nobody depends on its colour.
pub fn icon(severity: Severity) -> Markup {
    let (shape, sign) = match severity {
        Severity::Good => ("M8 1a7 7 0 1 0 0 14A7 7 0 0 0 8 1z", "M5 8.2l2.1 2.1L11 6"),
        Severity::Notice => ("M3 2h10l1 1v10l-1 1H3l-1-1V3z", "M8 7.5V11M8 5v.1"),
        Severity::Warning => ("M8 .8l7.8 14H.2z", "M8 6v3.5M8 12v.1"),
        Severity::Critical => ("M5 1h6l4 4v6l-4 4H5l-4-4V5z", "M5.7 5.7l4.6 4.6M10.3 5.7l-4.6 4.6"),
    };
    html! { svg.icon viewBox="0 0 16 16" aria-hidden="true" { path.shape d=(shape) {} path.sign d=(sign) {} } }
}

pub fn badge(severity: Severity, word: &str) -> Markup {
    html! { span class={ "badge " (severity.class()) } { (icon(severity)) span.was { "was " } (word) } }
}

/// In UTC; the script shows it in the reader's zone.
pub fn time(time: SystemTime) -> Markup {
    html! { time datetime=(utc(time)) { (utc(time)) } }
}

pub fn utc(time: SystemTime) -> String {
    let seconds = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let time = i64::try_from(seconds).ok().and_then(|seconds| DateTime::from_timestamp(seconds, 0));
    time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Secs, true)
}

/// Rounded down, in the largest unit of which it has two.
pub fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let unit = [(86_400, "day"), (3600, "hour"), (60, "minute")].into_iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = unit.unwrap_or((1, "second"));
    count(seconds / unit, name)
}

/// A number with a noun whose plural ends with `s`.
pub fn count(number: impl TryInto<u64>, noun: &str) -> String {
    match number.try_into().unwrap_or(u64::MAX) {
        1 => format!("1 {noun}"),
        number => format!("{number} {noun}s"),
    }
}

fn since(since: Since) -> Markup {
    html! { "Since " (time(since.time)) @if since.or_earlier { " or earlier" } }
}

/// A message of the API as a sentence. A name at its beginning stays as it is.
pub fn sentence(text: &str) -> String {
    let first = text.split([' ', ';', ',']).next().unwrap_or_default().replace("wait:", "wait");
    let mut sentence = text.to_owned();
    if !first.is_empty() && first != "holdfast" && first.bytes().all(|byte| byte.is_ascii_lowercase()) {
        sentence[..1].make_ascii_uppercase();
    }
    let ends_with_command =
        text.rsplit(": ").next().is_some_and(|end| end.starts_with("holdfast ") || end.starts_with("kubectl "));
    if !text.ends_with('.') && !ends_with_command {
        sentence.push('.');
    }
    sentence
}

/// Shows what is between backticks as code.
fn with_code(text: &str) -> Markup {
    html! { @for (number, part) in text.split('`').enumerate() { @if number % 2 == 1 { code { (part) } } @else { (part) } } }
}

/// A bar with its figures.
pub fn usage(used_bytes: u64, total_bytes: u64) -> Markup {
    let percent = (u128::from(used_bytes) * 100).checked_div(total_bytes.into()).unwrap_or(0).min(100) as u64;
    let class = match percent {
        97.. => "critical",
        percent if percent >= u64::from(NEARLY_FULL_PERCENT) => "warning",
        _ => "",
    };
    html! {
        span class={ "usage " (class) } {
            (bar(percent))
            span { (percent) "\u{a0}% " span.muted { "· " (format_size(used_bytes)) " of " (format_size(total_bytes)) } }
        }
    }
}

pub fn bar(percent: u64) -> Markup {
    html! {
        svg.bar viewBox="0 0 100 1" preserveAspectRatio="none" aria-hidden="true" { rect width=(percent) height="1" {} }
    }
}

pub fn problems(problems: &[Problem]) -> Markup {
    html! {
        @if !problems.is_empty() {
            ul.problems id="problems" {
                @for problem in problems {
                    li class=(problem.severity.class()) { (icon(problem.severity)) div { (problem_text(problem)) } }
                }
            }
        }
    }
}

fn problem_text(problem: &Problem) -> Markup {
    html! {
        p { span.unseen { (problem.severity.class()) ": " } strong { (sentence(&problem.message)) } }
        @for message in &problem.more { p { (sentence(message)) } }
        @if let Some(remedy) = &problem.remedy { p { span.label { "What to do" } " " (with_code(&sentence(remedy))) } }
        p.details {
            @if let Some(began) = problem.since { span { (since(began)) } }
            @if !problem.code.is_empty() { code { (problem.code) } }
            @for (text, address) in &problem.links { a href=(address) { (text) } }
        }
    }
}

/// A link to the form of an action. `of` names its object for those who do not see the row of the link.
pub fn action_link(kind: Kind, subject: &[(&str, &str)], of: Option<&str>) -> Markup {
    let query = subject.iter().fold(Query::default(), |query, (name, value)| query.with(name, value));
    html! {
        a.button.danger[kind.is_irreversible()] href=(query.address(&format!("/actions/{}", kind.slug()))) {
            (kind.title()) @if let Some(of) = of { span.unseen { " " (of) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sentence_changes_no_name_and_no_command() {
        assert_eq!(sentence("node a is down"), "Node a is down.");
        assert_eq!(sentence("node-1 is slow."), "node-1 is slow.");
        assert_eq!(sentence("if it is lost: holdfast node replace"), "If it is lost: holdfast node replace");
        assert_eq!(sentence("über"), "über.");
    }
}
