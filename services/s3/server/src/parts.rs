//! The task of each volume of the pool, which serves it as the part that its label names.

use std::sync::Arc;

use holdfast_service_names::{S3_POOL, part_in};
use tokio::sync::mpsc;

use crate::process::{Part, Process, Volume};
use crate::{Route, holding, site};

/// Takes a volume off the list, however its task ends.
struct Listing<'a>(&'a Process, Part);

impl Process {
    pub async fn serve_volume(self: Arc<Self>, route: Arc<Route>) {
        while let Some(label) = route.volume().map(|volume| volume.service) {
            tokio::select! {
                () = route.wait_until(|volume| volume.is_none_or(|volume| volume.service != label)) => {}
                () = self.serve_part(&route, &label) => {}
            }
        }
    }

    /// It never returns.
    async fn serve_part(self: &Arc<Self>, route: &Arc<Route>, label: &str) {
        let Some((store, part)) = part_in(S3_POOL, label) else {
            self.server
                .report_failure(route, "its label names no part of a store, or its storage nodes are not updated yet");
            return std::future::pending().await;
        };
        let listing = Listing(self, (store.to_owned(), part, route.id));
        let (readings, requested_readings) = mpsc::unbounded_channel();
        self.volumes().insert(listing.1.clone(), Volume { route: Arc::clone(route), gateway: None, readings });
        if part > 0 {
            drop(requested_readings);
            return self.server.hold(route, holding::hold_data).await;
        }
        tokio::join!(
            self.server.hold(route, |attached| holding::hold_index(self, store, attached)),
            site::serve(self, store, route, requested_readings)
        );
    }
}

impl Drop for Listing<'_> {
    fn drop(&mut self) {
        self.0.volumes().remove(&self.1);
    }
}
