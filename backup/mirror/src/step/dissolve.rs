//! Ends a mirror at one site.

use std::time::Duration;

use holdfast_reasons::Obstacle;
use holdfast_types::units::format_age;

use super::Step;
use crate::local::{Hold, complete_points};
use crate::site::{Intent, Lasting, Role, Site};

/// The volumes that do not have the last point.
#[derive(Debug, Default)]
pub struct Dissolved {
    /// The names of those that never had a whole point, and stay held.
    pub incomplete: Vec<String>,
    /// A sentence for each former member that was released with an older point.
    pub warnings: Vec<String>,
}

/// Ends the mirror at this site, without the store: releases its volumes, those of a standby at their last point, and deletes
/// its snapshots except those of what has diverged.
pub async fn dissolve<S: Site>(site: &S) -> Result<Dissolved, Obstacle> {
    let intent = Intent {
        role: Role::Standby,
        take_over_after: None,
        resync_after: None,
        interval_ms: 0,
        lasting: Lasting::None,
    };
    let step = Step::observe(site, intent).await?;
    let complete = complete_points(&step.locals).pop();
    let mut dissolved = Dissolved::default();
    for local in step.standbys() {
        let own = complete.filter(|point| local.point(*point).is_some()).or(local.newest_point());
        let Some(own) = own else { continue };
        step.roll_back(local, own).await?;
        if let Some(last) = complete.filter(|last| *last > own) {
            let age = format_age(Duration::from_millis(last.stamp.unix_ms().saturating_sub(own.stamp.unix_ms())));
            dissolved.warnings.push(format!(
                "{} had left the mirror, so its data is {age} older than that of the other members, and does not belong \
                 to the same instant",
                local.name()
            ));
        }
    }
    let step = Step::observe(site, intent).await?;
    for local in &step.locals {
        let is_whole = local.resting_point().is_some() || !local.is_standby() && !local.is_torn();
        match local.hold {
            Hold::Foreign => {}
            _ if is_whole || local.hold == Hold::Open => step.release(local).await?,
            _ => dissolved.incomplete.push(local.name().to_owned()),
        }
        step.delete(local, local.points().map(|(_, snapshot)| snapshot).collect()).await?;
    }
    Ok(dissolved)
}
