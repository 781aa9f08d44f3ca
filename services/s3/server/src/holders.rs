//! [`StoreHolders`]: brings a call to the holder of a volume of one store, which may be this server.

use std::sync::Arc;

use futures::future::BoxFuture;
use holdfast_s3_data::{Holders, Message, Unanswered};
use holdfast_types::id::VolumeId;

use crate::Route;
use crate::held::Held;
use crate::process::Process;

pub(crate) struct StoreHolders {
    pub process: Arc<Process>,
    pub store: String,
    /// The volume with its index. Another store may get the same name later.
    pub index: VolumeId,
    /// If there is one, calls of the index go only to this opening.
    pub opening: Option<Arc<Held>>,
}

impl StoreHolders {
    fn route(&self, part: u8) -> Result<Arc<Route>, Unanswered> {
        let routes = self.process.routes_of(&self.store);
        if routes.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err(Unanswered(format!("two stores are named {}; delete the volumes of one", self.store)));
        }
        let is_present = routes.first().is_some_and(|(_, route)| route.id == self.index);
        let route = routes.into_iter().find(|(number, _)| is_present && *number == part);
        route.map(|(_, route)| route).ok_or_else(missing)
    }

    fn is_this_server(&self, holder: &str) -> bool {
        holder == self.process.server.standby.holder()
    }

    async fn attempt(&self, part: u8, message: Message, answer_bytes: usize) -> Result<Message, Unanswered> {
        if let Some(opening) = self.opening.as_ref().filter(|_| part == 0) {
            return opening.serve(message).await;
        }
        let route = self.route(part)?;
        let (holder, epoch) = route.holder().ok_or_else(missing)?;
        let calling = async {
            if self.is_this_server(&holder) {
                serve_here(&route, message).await
            } else {
                self.process.peers.call(&self.process.server, &holder, route.id, message, answer_bytes).await
            }
        };
        tokio::select! {
            biased;
            answer = calling => answer,
            // A holder that is paused or cut off closes nothing.
            () = route.wait_for_end_of(epoch) => Err(Unanswered("it has got another holder".into())),
        }
    }
}

impl Holders for StoreHolders {
    fn call(&self, part: u8, message: Message, answer_bytes: usize) -> BoxFuture<'_, Result<Message, Unanswered>> {
        Box::pin(self.attempt(part, message, answer_bytes))
    }

    fn data_volumes(&self) -> Vec<(u8, u64)> {
        let routes = self.process.routes_of(&self.store).into_iter().filter(|(part, _)| *part > 0);
        routes.filter_map(|(part, route)| Some((part, route.volume()?.size_bytes))).collect()
    }

    fn own_parts(&self) -> Vec<u8> {
        let is_own = |route: &Route| route.holder().is_some_and(|(holder, _)| self.is_this_server(&holder));
        let routes = self.process.routes_of(&self.store).into_iter();
        routes.filter(|(part, route)| *part > 0 && is_own(route)).map(|(part, _)| part).collect()
    }
}

/// Waits until this server has the volume open.
pub(crate) async fn serve_here(route: &Route, message: Message) -> Result<Message, Unanswered> {
    let held = route.opened().await;
    tokio::select! {
        biased;
        answer = held.serve(message) => answer,
        () = route.wait_for_closing_of(&held) => Err(Unanswered("its holder has closed it".into())),
    }
}

fn missing() -> Unanswered {
    Unanswered("its volume has no quorum, or was deleted; run `holdfast explain cluster`".into())
}
