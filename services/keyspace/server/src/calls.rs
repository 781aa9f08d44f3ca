//! Runs a call at the holder: which requests to the engine each method of etcd's API is.

mod leases;
mod maintenance;
mod queues;
mod ranges;
mod reply;
mod users;
mod watches;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use holdfast_attach_peers::clock;
use holdfast_keyspace_engine::{Caller, Store};
use holdfast_wire_etcd::pb::health_check_response::ServingStatus;
use holdfast_wire_etcd::{Error, Method, pb};
use prost::Message;

use self::reply::{Reply, many, one};
use crate::budget::Priority;
use crate::call::{CALL_BYTES, Call, Inputs, Operation, Output, Outputs};
use crate::client::Client;
use crate::keyspace::Keyspace;
use crate::protobuf::{count_nested, decode};

const CALLS_MAX: usize = 65_536;
const SERVING: pb::HealthCheckResponse = pb::HealthCheckResponse { status: ServingStatus::Serving as i32 };
const MEMBERS: &str = "members cannot be changed: the storage cluster places the replicas, and chooses the server";

/// The caller has to drop the outputs when the keyspace is closed, since they may wait for ever then.
pub(crate) fn start(keyspace: Arc<Keyspace>, call: Call, inputs: Inputs) -> Outputs {
    // Boxed, so that a stream does not keep the memory of its beginning.
    begin(keyspace, call, inputs).boxed().map(Reply::into_outputs).flatten_stream().boxed()
}

async fn begin(keyspace: Arc<Keyspace>, call: Call, inputs: Inputs) -> Result<Reply, Error> {
    let client = Client::new(keyspace, call.origin);
    let keyspace = &client.keyspace;
    let method = match call.operation {
        Operation::Api(method) => method,
        Operation::Settings => {
            keyspace.index.confirm().await;
            let batch = keyspace.settings().stored.encode_to_vec().into();
            return Ok(Reply::One(Output { batch, ..Output::default() }));
        }
        Operation::Readiness | Operation::Health => {
            let is_full = client.read(|store| Ok(store.is_full())).await?;
            let is_unhealthy = is_full && call.operation == Operation::Health;
            return if is_unhealthy { Err(Error::NoSpace) } else { Ok(Reply::One(Output::default())) };
        }
    };
    let counted = (!call.is_continuation).then(|| count(&client, method));
    let reply = admit(&client, method, call.request, inputs).await;
    if let Some(counted) = counted {
        counted.end(reply.as_ref().err().map(Error::code));
    }
    reply
}

fn count(client: &Client, method: Method) -> holdfast_service_metrics::Request {
    client.keyspace.calls_total.fetch_add(1, Ordering::Relaxed);
    let mut counted = client.keyspace.requests.begin(method.name());
    if let Caller::Certificate(user) | Caller::Token { user, .. } = &client.caller {
        counted.set_client(user);
    }
    counted
}

async fn admit(client: &Client, method: Method, request: Result<Bytes, Error>, inputs: Inputs) -> Result<Reply, Error> {
    let request = request?;
    let keyspace = &client.keyspace;
    // Other calls must not keep a client from renewing its leases.
    let place = keyspace.calls.add(usize::from(method != Method::LeaseKeepAlive));
    if keyspace.calls.get() > CALLS_MAX && method != Method::LeaseKeepAlive {
        return Err(Error::TooManyRequests);
    }
    let nested = if method == Method::Txn { count_nested(method.messages()[0], &request) } else { 0 };
    let nested_bytes = nested * size_of::<pb::RequestOp>();
    let charge = client.reservation.budget.try_charge(CALL_BYTES + nested_bytes, Priority::of_request(nested_bytes))?;
    let _short_call = keyspace.short_calls.add(usize::from(!matches!(method, Method::Lock | Method::Campaign)));
    Ok(run(client, method, request, inputs).await?.keeping((place, charge)))
}

async fn run(client: &Client, method: Method, request: Bytes, inputs: Inputs) -> Result<Reply, Error> {
    match method {
        Method::Range => one(client, ranges::range(client, decode(request)?).await),
        Method::RangeStream => many(client, ranges::stream(client.clone(), decode(request)?)),
        Method::Put => write(client, request, |store, request| store.put(request)).await,
        Method::DeleteRange => write(client, request, |store, request| store.delete_range(request)).await,
        Method::Txn => one(client, ranges::txn(client, decode(request)?).await),
        Method::Compact => one(client, maintenance::compact(client, decode(request)?).await),
        Method::Watch => watches::stream(client.clone(), decode(request)?, inputs).await.map(Reply::Many),
        Method::LeaseGrant => one(client, leases::grant(client, decode(request)?).await),
        Method::LeaseRevoke => one(client, leases::revoke(client, decode(request)?).await),
        Method::LeaseKeepAlive => leases::renew(client, request).await,
        Method::LeaseTimeToLive => {
            let request = decode(request)?;
            one(client, client.write(|store, memory| store.time_to_live(&request, memory, clock::now())).await)
        }
        Method::LeaseLeases => read(client, request, |store, pb::Empty {}| store.leases()).await,
        Method::MemberList => read(client, request, |store, pb::Empty {}| maintenance::members(client, store)).await,
        Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::MoveLeader => unsupported(client, MEMBERS).await,
        Method::Alarm => read(client, request, |store, request| maintenance::alarm(client, store, request)).await,
        Method::Status => read(client, request, |store, pb::Empty {}| maintenance::status(client, store)).await,
        Method::Defragment => {
            read(client, request, |store, pb::Empty {}| store.check_root().map(|()| store.header_response())).await
        }
        Method::Hash | Method::HashKV => {
            read(client, request, |store, request: &pb::HashRequest| store.hash(request.revision)).await
        }
        Method::Snapshot => many(client, maintenance::snapshot(client.clone()).await?),
        Method::Downgrade => unsupported(client, "a keyspace has no version to downgrade").await,
        Method::AuthEnable => write(client, request, |store, pb::Empty {}| store.enable_authentication()).await,
        Method::AuthDisable => write(client, request, |store, pb::Empty {}| store.disable_authentication()).await,
        Method::AuthStatus => read(client, request, |store, pb::Empty {}| Ok(store.auth_status())).await,
        Method::Authenticate => one(client, users::authenticate(client, decode(request)?).await),
        Method::UserAdd => one(client, users::add(client, decode(request)?).await),
        Method::UserGet => read(client, request, |store, pb::NameRequest { name }| store.roles_of(name)).await,
        Method::UserList => read(client, request, |store, pb::Empty {}| store.users()).await,
        Method::UserDelete => write(client, request, |store, pb::NameRequest { name }| store.delete_user(name)).await,
        Method::UserChangePassword => one(client, users::change_password(client, decode(request)?).await),
        Method::UserGrantRole => {
            write(client, request, |store, pb::UserGrantRoleRequest { user, role }| store.grant_role(user, role)).await
        }
        Method::UserRevokeRole => {
            write(client, request, |store, pb::UserRevokeRoleRequest { name, role }| store.revoke_role(name, role))
                .await
        }
        Method::RoleAdd => write(client, request, |store, pb::NameRequest { name }| store.add_role(name)).await,
        Method::RoleGet => read(client, request, |store, pb::RoleRequest { role }| store.permissions_of(role)).await,
        Method::RoleList => read(client, request, |store, pb::Empty {}| store.roles()).await,
        Method::RoleDelete => write(client, request, |store, pb::RoleRequest { role }| store.delete_role(role)).await,
        Method::RoleGrantPermission => write(client, request, |store, request| store.grant_permission(request)).await,
        Method::RoleRevokePermission => write(client, request, |store, request| store.revoke_permission(request)).await,
        Method::Check => read(client, request, |_, pb::Empty {}| Ok(SERVING)).await,
        Method::HealthWatch => {
            many(client, stream::iter([client.read(|_| Ok(SERVING)).await]).chain(stream::pending()))
        }
        Method::Lock => one(client, queues::lock(client, decode(request)?).await),
        Method::Unlock => write(client, request, queues::unlock).await,
        Method::Campaign => one(client, queues::campaign(client, decode(request)?).await),
        Method::Proclaim => write(client, request, |store, request| store.proclaim(request)).await,
        Method::Leader => read(client, request, queues::leader).await,
        Method::Observe => many(client, queues::observe(client.clone(), decode(request)?)),
        Method::Resign => write(client, request, |store, request| store.resign(request)).await,
    }
}

async fn read<Q: Message + Default, A: Message>(
    client: &Client,
    request: Bytes,
    run: impl Fn(&mut Store<'_>, &Q) -> Result<A, Error>,
) -> Result<Reply, Error> {
    let request = decode(request)?;
    one(client, client.read(|store| run(store, &request)).await)
}

async fn write<Q: Message + Default, A: Message>(
    client: &Client,
    request: Bytes,
    run: impl Fn(&mut Store<'_>, &Q) -> Result<A, Error>,
) -> Result<Reply, Error> {
    let request = decode(request)?;
    one(client, client.write(|store, _| run(store, &request)).await)
}

async fn unsupported(client: &Client, why: &'static str) -> Result<Reply, Error> {
    client.read(|store| store.check_root()).await.and(Err(Error::Unsupported(why)))
}
