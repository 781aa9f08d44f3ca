//! The frame around every page.

use std::time::SystemTime;

use maud::{DOCTYPE, Markup, html};

use super::parts::{icon, sentence, time};
use crate::pools::POOLS;
use crate::severity::Severity;
use crate::viewer::Viewer;

pub struct Page {
    pub title: String,
    /// The address of its entry in the navigation.
    pub section: &'static str,
    pub body: Markup,
}

/// Why the data of a page may be out of date, and when it was read.
pub struct Doubt {
    pub why: String,
    pub read_at: Option<SystemTime>,
}

/// `live`: the page shows the state of the cluster, and the script keeps it current.
#[derive(Default)]
pub struct Frame<'a> {
    pub viewer: Option<&'a Viewer>,
    pub is_live: bool,
    pub doubt: Option<Doubt>,
}

pub fn render(page: &Page, frame: &Frame<'_>) -> String {
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (page.title) " · Holdfast" }
                link rel="icon" href="/assets/icon.svg";
                link rel="stylesheet" href="/assets/console.css";
                script type="module" src="/assets/console.js" {}
            }
            body {
                a.skip href="#main" { "Skip to the content" }
                div id="page" class=[frame.doubt.as_ref().map(|_| "stale")] data-live[frame.is_live] {
                    (navigation(page.section, frame.viewer))
                    main id="main" {
                        @if frame.is_live { (offline()) }
                        @if let Some(doubt) = &frame.doubt { (stale(doubt)) }
                        (page.body)
                    }
                }
            }
        }
    };
    markup.into_string()
}

fn navigation(section: &str, viewer: Option<&Viewer>) -> Markup {
    let entries = viewer.into_iter().flat_map(|viewer| {
        [("/", "Overview", true), ("/volumes", "Volumes", true), ("/nodes", "Nodes", viewer.sees_cluster)]
            .into_iter()
            .chain(POOLS.iter().map(|pool| (pool.address, pool.title, true)))
            .chain([("/backups", "Backups", true), ("/mirrors", "Mirrors", true)])
    });
    html! {
        header.top {
            span.brand { img src="/assets/icon.svg" alt="" width="22" height="22"; "Holdfast" }
            nav aria-label="Pages" {
                @for (address, title, _) in entries.filter(|(.., is_offered)| *is_offered) {
                    a href=(address) aria-current=[(address == section).then_some("page")] { (title) }
                }
            }
            @if let Some(user) = viewer.and_then(|viewer| viewer.user.as_ref()) {
                form.user method="post" action="/logout" { span.muted { (user) } button { "Log out" } }
            }
        }
    }
}

/// The script shows it while the server does not answer.
fn offline() -> Markup {
    html! {
        div.banner.critical id="offline" role="alert" {
            (icon(Severity::Critical))
            div {
                p { strong { "The console's server does not answer." } }
                p { "What you see was last confirmed " span id="confirmed" {} ", and may be wrong now." }
                p { span.label { "What to do" } " Start the console or its port-forward again. This page then continues by itself." }
            }
        }
    }
}

fn stale(doubt: &Doubt) -> Markup {
    html! {
        div.banner.critical id="stale" role="alert" {
            (icon(Severity::Critical))
            div {
                p { strong { "The present state of the cluster is not known." } }
                p { (sentence(&doubt.why)) }
                @if let Some(read_at) = doubt.read_at {
                    p { "What you see was read at " (time(read_at)) span.age {} ", and may be wrong now." }
                }
            }
        }
    }
}

/// A page that only says something.
pub fn message(title: &str, text: &str) -> Page {
    Page { title: title.to_owned(), section: "", body: html! { h1 { (title) } p { (sentence(text)) } } }
}
