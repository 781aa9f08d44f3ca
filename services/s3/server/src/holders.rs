//! [`StoreHolders`]: brings a call to the holder of a volume of one store, which may be this server.

use std::sync::Arc;

use futures::future::BoxFuture;
use holdfast_s3_data::{Holders, Message, Unanswered};

use crate::StoreRoutes;
use crate::held::Held;

pub(crate) struct StoreHolders {
    pub routes: StoreRoutes,
    /// If there is one, calls of the index go only to this opening.
    pub opening: Option<Arc<Held>>,
}

impl Holders for StoreHolders {
    fn call(&self, part: u8, message: Message, answer_bytes: usize) -> BoxFuture<'_, Result<Message, Unanswered>> {
        if let Some(opening) = self.opening.as_ref().filter(|_| part == 0) {
            return Box::pin(opening.serve(message));
        }
        Box::pin(async move {
            let call = holdfast_service_store::Message { content: message.content, data: message.data };
            let answer = self.routes.call(part, call, answer_bytes).await.map_err(|cause| Unanswered(cause.0))?;
            Ok(Message { content: answer.content, data: answer.data })
        })
    }

    fn data_volumes(&self) -> Vec<(u8, u64)> {
        let volumes = self.routes.volumes().into_iter().filter(|volume| volume.part > 0);
        volumes.filter_map(|volume| Some((volume.part, volume.route.volume()?.size_bytes))).collect()
    }

    fn own_parts(&self) -> Vec<u8> {
        let volumes = self.routes.volumes().into_iter().filter(|volume| volume.part > 0);
        volumes.filter(|volume| self.routes.process.holds(volume)).map(|volume| volume.part).collect()
    }
}
