//! The rules of the workspace that no other tool checks. Each rule is a function that returns its violations, in an
//! order that does not depend on the host.

pub mod alerts;
pub mod layers;
pub mod links;
mod manifests;
mod metrics;
mod modules;
mod queries;
mod remedies;
mod sizes;
mod words;

use anyhow::Result;

use crate::workspace::Workspace;

pub struct Rule {
    pub name: &'static str,
    pub check: fn(&Workspace) -> Result<Vec<String>>,
}

pub const RULES: [Rule; 10] = [
    Rule { name: "layers", check: layers::check },
    Rule { name: "manifests", check: manifests::check },
    Rule { name: "links", check: links::check },
    Rule { name: "metrics", check: metrics::check },
    Rule { name: "queries", check: queries::check },
    Rule { name: "alerts", check: alerts::check },
    Rule { name: "remedies", check: remedies::check },
    Rule { name: "words", check: words::check },
    Rule { name: "sizes", check: sizes::check },
    Rule { name: "modules", check: modules::check },
];
