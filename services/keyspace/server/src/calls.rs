//! Which requests to the engine each method of etcd's API is.

mod leases;
mod maintenance;
mod queues;
mod ranges;
mod users;
mod watches;

use bytes::{Buf as _, BufMut as _};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream, Stream};
use holdfast_attach_peers::clock;
use holdfast_keyspace_engine::Store;
use holdfast_wire_etcd::pb::health_check_response::ServingStatus;
use holdfast_wire_etcd::{Error, Method, pb};
use prost::Message;

use crate::client::{Client, random};
use crate::messages::{GRPC_PREFIX_BYTES, Messages};

/// A longer message is encoded on a thread of its own.
const SHORT_BYTES_MAX: usize = 256 << 10;
const SERVING: pb::HealthCheckResponse = pb::HealthCheckResponse { status: ServingStatus::Serving as i32 };
const MEMBERS: &str = "members cannot be changed: the storage cluster places the replicas, and chooses the server";

/// One or more responses, each with its prefix of gRPC.
pub(crate) struct Encoded(pub Vec<u8>);

pub(crate) enum Reply {
    One(Encoded),
    Many(BoxStream<'static, Result<Encoded, Error>>),
}

pub(crate) async fn run(client: Client, method: Method, mut messages: Messages) -> Result<Reply, Error> {
    let client = &client;
    let requests = &mut messages;
    match method {
        Method::Range => one(ranges::range(client, requests.only().await?).await),
        Method::RangeStream => many(keeping(ranges::stream(client.clone(), requests.only().await?), messages)),
        Method::Put => write(client, requests, |store, request| store.put(request)).await,
        Method::DeleteRange => write(client, requests, |store, request| store.delete_range(request)).await,
        Method::Txn => one(ranges::txn(client, requests.only().await?).await),
        Method::Compact => one(maintenance::compact(client, requests.only().await?).await),
        Method::Watch => in_batches(watches::stream(client.clone(), messages)),
        Method::LeaseGrant => write(client, requests, |store, request| store.grant(request, random())).await,
        Method::LeaseRevoke => one(leases::revoke(client, requests.only().await?).await),
        Method::LeaseKeepAlive => in_batches(leases::keep_alive(client.clone(), messages)),
        Method::LeaseTimeToLive => {
            let request = requests.only().await?;
            one(client.write(|store, memory| store.time_to_live(&request, memory, clock::now())).await)
        }
        Method::LeaseLeases => read(client, requests, |store, pb::Empty {}| store.leases()).await,
        Method::MemberList => read(client, requests, |store, pb::Empty {}| maintenance::members(client, store)).await,
        Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::MoveLeader => unsupported(client, MEMBERS).await,
        Method::Alarm => read(client, requests, |store, request| maintenance::alarm(client, store, request)).await,
        Method::Status => read(client, requests, |store, pb::Empty {}| maintenance::status(client, store)).await,
        Method::Defragment => {
            read(client, requests, |store, pb::Empty {}| store.check_root().map(|()| store.header_response())).await
        }
        Method::Hash | Method::HashKV => {
            read(client, requests, |store, request: &pb::HashRequest| store.hash(request.revision)).await
        }
        Method::Snapshot => many(maintenance::snapshot(client.clone()).await?),
        Method::Downgrade => unsupported(client, "a keyspace has no version to downgrade").await,
        Method::AuthEnable => write(client, requests, |store, pb::Empty {}| store.enable_authentication()).await,
        Method::AuthDisable => write(client, requests, |store, pb::Empty {}| store.disable_authentication()).await,
        Method::AuthStatus => read(client, requests, |store, pb::Empty {}| Ok(store.auth_status())).await,
        Method::Authenticate => one(users::authenticate(client, requests.only().await?).await),
        Method::UserAdd => one(users::add(client, requests.only().await?).await),
        Method::UserGet => read(client, requests, |store, pb::NameRequest { name }| store.roles_of(name)).await,
        Method::UserList => read(client, requests, |store, pb::Empty {}| store.users()).await,
        Method::UserDelete => write(client, requests, |store, pb::NameRequest { name }| store.delete_user(name)).await,
        Method::UserChangePassword => one(users::change_password(client, requests.only().await?).await),
        Method::UserGrantRole => {
            write(client, requests, |store, pb::UserGrantRoleRequest { user, role }| store.grant_role(user, role)).await
        }
        Method::UserRevokeRole => {
            write(client, requests, |store, pb::UserRevokeRoleRequest { name, role }| store.revoke_role(name, role))
                .await
        }
        Method::RoleAdd => write(client, requests, |store, pb::NameRequest { name }| store.add_role(name)).await,
        Method::RoleGet => read(client, requests, |store, pb::RoleRequest { role }| store.permissions_of(role)).await,
        Method::RoleList => read(client, requests, |store, pb::Empty {}| store.roles()).await,
        Method::RoleDelete => write(client, requests, |store, pb::RoleRequest { role }| store.delete_role(role)).await,
        Method::RoleGrantPermission => write(client, requests, |store, request| store.grant_permission(request)).await,
        Method::RoleRevokePermission => {
            write(client, requests, |store, request| store.revoke_permission(request)).await
        }
        Method::Check => read(client, requests, |_, pb::Empty {}| Ok(SERVING)).await,
        // The stream ends with the connection when the keyspace is no longer served here.
        Method::HealthWatch => many(stream::iter([client.read(|_| Ok(SERVING)).await]).chain(stream::pending())),
        Method::Lock => one(queues::lock(client, requests.only().await?).await),
        Method::Unlock => write(client, requests, queues::unlock).await,
        Method::Campaign => one(queues::campaign(client, requests.only().await?).await),
        Method::Proclaim => write(client, requests, |store, request| store.proclaim(request)).await,
        Method::Leader => read(client, requests, queues::leader).await,
        Method::Observe => many(keeping(queues::observe(client.clone(), requests.only().await?), messages)),
        Method::Resign => write(client, requests, |store, request| store.resign(request)).await,
    }
}

/// Runs work on this many bytes where it delays no other keyspace.
pub(crate) fn sized<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes <= SHORT_BYTES_MAX { work() } else { tokio::task::block_in_place(work) }
}

async fn read<Q: Message + Default, A: Message>(
    client: &Client,
    requests: &mut Messages,
    run: impl Fn(&mut Store<'_>, &Q) -> Result<A, Error>,
) -> Result<Reply, Error> {
    let request = requests.only().await?;
    one(client.read(|store| run(store, &request)).await)
}

async fn write<Q: Message + Default, A: Message>(
    client: &Client,
    requests: &mut Messages,
    run: impl Fn(&mut Store<'_>, &Q) -> Result<A, Error>,
) -> Result<Reply, Error> {
    let request = requests.only().await?;
    one(client.write(|store, _| run(store, &request)).await)
}

async fn unsupported(client: &Client, why: &'static str) -> Result<Reply, Error> {
    client.read(|store| store.check_root()).await.and(Err(Error::Unsupported(why)))
}

fn one(response: Result<impl Message, Error>) -> Result<Reply, Error> {
    response.map(encode).map(Reply::One)
}

fn many<A: Message>(responses: impl Stream<Item = Result<A, Error>> + Send + 'static) -> Result<Reply, Error> {
    Ok(Reply::Many(responses.map(|response| response.map(encode)).boxed()))
}

fn in_batches<A: Message>(batches: impl Stream<Item = Result<Vec<A>, Error>> + Send + 'static) -> Result<Reply, Error> {
    Ok(Reply::Many(batches.map(|batch| batch.map(|batch| encode_all(&batch))).boxed()))
}

/// The stream has parts of its request, so that counts against the keyspace until the stream ends.
fn keeping<T>(responses: impl Stream<Item = T>, request: Messages) -> impl Stream<Item = T> {
    responses.inspect(move |_| _ = &request)
}

fn encode(response: impl Message) -> Encoded {
    encode_all(&[response])
}

fn encode_all(responses: &[impl Message]) -> Encoded {
    let mut bytes = Vec::new();
    for response in responses {
        let length = response.encoded_len();
        bytes.reserve(GRPC_PREFIX_BYTES + length);
        bytes.put_u8(0);
        bytes.put_u32(length as u32);
        sized(length, || response.encode(&mut bytes)).expect("a vector grows");
    }
    Encoded(bytes)
}

impl Encoded {
    /// Without their prefixes.
    pub fn responses(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let length = rest.split_off(..GRPC_PREFIX_BYTES)?.split_at(1).1.get_u32();
            rest.split_off(..length as usize)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_taken_apart_into_its_responses() {
        let responses = [0, 300, 7].map(|watch_id| pb::WatchResponse { watch_id, ..Default::default() });
        assert!(encode_all(&responses).responses().eq(responses.iter().map(Message::encode_to_vec)));
    }
}
