//! [`Held`]: a volume that this server has open.

use std::sync::Arc;

use holdfast_s3_data::{DataVolume, Message, Unanswered};

use crate::index::HeldIndex;

pub(crate) enum Held {
    Index(Arc<HeldIndex>),
    Data(Arc<DataVolume>),
}

impl Held {
    /// It may never return once the volume is closed.
    pub async fn serve(&self, message: Message) -> Result<Message, Unanswered> {
        match self {
            Held::Index(index) => index.serve(message).await,
            Held::Data(volume) => Arc::clone(volume).serve(message).await,
        }
    }
}
