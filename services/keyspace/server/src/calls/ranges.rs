//! Reads and transactions.

use futures::Stream;
use holdfast_keyspace_engine::{RangeCursor, Store, only_reads, validate_txn};
use holdfast_wire_etcd::{Error, pb};

use crate::client::Client;

pub(super) async fn range(client: &Client, request: pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
    read(client, request.serializable, |store| store.range(&request)).await
}

/// All parts are of one revision. It fails if that is compacted meanwhile.
pub(super) fn stream(
    client: Client,
    request: pb::RangeRequest,
) -> impl Stream<Item = Result<pb::RangeStreamResponse, Error>> {
    futures::stream::try_unfold(Some((client, request, None::<RangeCursor>)), |state| async {
        let Some((client, request, cursor)) = state else { return Ok(None) };
        let is_confirmed = request.serializable || cursor.is_some();
        let (part, cursor) = read(&client, is_confirmed, |store| store.range_part(&request, cursor.as_ref())).await?;
        let rest = cursor.map(|cursor| (client, request, Some(cursor)));
        Ok(Some((pb::RangeStreamResponse { range_response: Some(part) }, rest)))
    })
}

pub(super) async fn txn(client: &Client, request: pb::TxnRequest) -> Result<pb::TxnResponse, Error> {
    validate_txn(&request)?;
    if only_reads(&request) {
        client.read(|store| store.txn(&request)).await
    } else {
        client.write(|store, _| store.txn(&request)).await
    }
}

async fn read<T>(
    client: &Client,
    may_be_stale: bool,
    request: impl Fn(&mut Store<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    if may_be_stale { client.read_unconfirmed(request).await } else { client.read(request).await }
}
