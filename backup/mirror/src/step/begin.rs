//! What a site does while the store has no journal of its mirror.

use holdfast_reasons::{Obstacle, Reason};

use super::{Next, Step, Stepped};
use crate::local::{Hold, Local, complete_points};
use crate::record::State;
use crate::site::{Role, Site};

impl<S: Site> Step<'_, S> {
    pub(super) async fn begin(&self) -> Stepped {
        let first = State::first(self.site.id(), self.site.random());
        if let Some(term) = self.term_after_lost_journal() {
            self.site.append(None, State { term, is_forced: true, ..first }).await?;
            return Ok(Next::Again);
        }
        // Without this, a wrong store would release the volumes of a standby or of a former primary.
        if self.locals.iter().any(|local| local.hold != Hold::Open && local.points().next().is_some()) {
            let message =
                "the store has no journal of this mirror, although this site has followed one; check the store";
            return self.without_store(Obstacle::new(Reason::OtherStore, message)).await;
        }
        if self.intent.role == Role::Standby {
            self.park_reserved().await?;
            let message =
                "the store has no mirror of this name yet; check the name and the store, and start the primary";
            return Err(Obstacle::new(Reason::NoPoint, message));
        }
        self.selected()?;
        // The points of another journal say nothing about the terms of this one.
        for local in &self.locals {
            self.delete(local, local.points().map(|(_, snapshot)| snapshot).collect()).await?;
        }
        self.site.append(None, first).await?;
        Ok(Next::Again)
    }

    /// The first term of a new journal, if the site was forced and has released all members of its last point.
    fn term_after_lost_journal(&self) -> Option<u64> {
        let named_term = self.intent.take_over_after.filter(|_| self.intent.role == Role::Primary)?;
        let point = complete_points(&self.locals).pop().filter(|point| point.term <= named_term)?;
        let is_former_member = |local: &Local| local.is_standby() && local.point(point).is_none();
        let is_serving = self.locals.iter().all(|local| local.hold == Hold::Open || is_former_member(local));
        is_serving.then(|| named_term.saturating_add(1))
    }
}
