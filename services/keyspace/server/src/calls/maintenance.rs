//! Status, members, alarms, compaction and snapshots.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::Stream;
use holdfast_keyspace_engine::{State, Store};
use holdfast_keyspace_snapshot::Writer;
use holdfast_wire_etcd::pb::alarm_member::AlarmType;
use holdfast_wire_etcd::pb::alarm_request::AlarmAction;
use holdfast_wire_etcd::{Error, VERSION, pb};
use tokio::sync::mpsc;

use crate::client::{Client, in_time};
use crate::keyspace::{Alarm, member_id};

/// Scripts for etcd list the alarm, make room, and expect to find the alarm still there when they disarm it.
const ALARM_LISTED_FOR: Duration = Duration::from_secs(60);
const SNAPSHOT_PART_BYTES: usize = 256 << 10;
/// A snapshot keeps the space of former rows, so a client that does not read it is cut off.
const SNAPSHOT_PART_READ_WITHIN: Duration = Duration::from_secs(30);

pub(super) async fn compact(client: &Client, request: pb::CompactionRequest) -> Result<pb::HeaderResponse, Error> {
    let response = client.write(|store, _| store.compact(request.revision)).await?;
    if request.physical {
        // A full keyspace may have compacted one further revision by itself.
        let is_swept = |state: &State| state.has_swept(state.compacted.clamp(request.revision, request.revision + 1));
        let _ = client.keyspace.compaction.subscribe().wait_for(is_swept).await;
    }
    Ok(response)
}

pub(super) fn members(client: &Client, store: &Store<'_>) -> Result<pb::MemberListResponse, Error> {
    store.check_authenticated()?;
    let (keyspace, settings) = (&client.keyspace, client.keyspace.settings());
    let member = |address| {
        let (own_url, common_url) = (keyspace.url_of(address), &settings.values.url);
        let client_ur_ls = vec![if common_url.is_empty() { own_url.clone() } else { common_url.clone() }];
        pb::Member { id: member_id(address), name: address.to_string(), peer_ur_ls: vec![own_url], client_ur_ls }
    };
    Ok(pb::MemberListResponse { header: store.header(), members: keyspace.members().into_iter().map(member).collect() })
}

/// The alarm NOSPACE only reports. Puts succeed as soon as the keyspace has room, without a disarming.
pub(super) fn alarm(
    client: &Client,
    store: &Store<'_>,
    request: &pb::AlarmRequest,
) -> Result<pb::AlarmResponse, Error> {
    let present = alarms(client, store);
    let mut alarm = client.keyspace.alarm.lock();
    let recent = matches!(*alarm, Alarm::Listed(at) if at.elapsed() < ALARM_LISTED_FOR).then(|| no_space(client));
    let alarms = match request.action() {
        AlarmAction::Get => {
            store.check_authenticated()?;
            if !present.is_empty() {
                *alarm = Alarm::Listed(Instant::now());
            }
            present.into_iter().chain(recent).take(1).collect()
        }
        AlarmAction::Deactivate => {
            store.check_root()?;
            *alarm = Alarm::Disarmed;
            recent.into_iter().collect()
        }
        AlarmAction::Activate => store.check_root().and(Err(Error::Unsupported("alarms cannot be raised by hand")))?,
    };
    Ok(pb::AlarmResponse { header: store.header(), alarms })
}

pub(super) fn status(client: &Client, store: &Store<'_>) -> Result<pb::StatusResponse, Error> {
    store.check_authenticated()?;
    let (keyspace, state) = (&client.keyspace, store.state());
    // Some tools divide by the size.
    let (size, index) = (state.used_bytes.max(4096) as i64, state.revision as u64 + state.auth_revision);
    Ok(pb::StatusResponse {
        header: store.header(),
        version: VERSION.into(),
        storage_version: VERSION.into(),
        db_size: size,
        db_size_in_use: size,
        db_size_quota: keyspace.quota_bytes() as i64,
        leader: member_id(keyspace.own_address),
        raft_index: index,
        raft_applied_index: index,
        raft_term: keyspace.handle.epoch().0,
        errors: alarms(client, store)
            .iter()
            .map(|alarm| format!("memberID:{} alarm:NOSPACE", alarm.member_id))
            .collect(),
        downgrade_info: Some(pb::Empty {}),
    })
}

/// One at a time for each keyspace.
pub(super) async fn snapshot(client: Client) -> Result<impl Stream<Item = Result<pb::SnapshotResponse, Error>>, Error> {
    client.read(|store| store.check_root()).await?;
    let turn =
        in_time(Arc::clone(&client.keyspace.exporting).acquire_owned()).await.map_err(|_| Error::SnapshotUnderWay)?;
    let ((sender, parts), runtime) = (mpsc::channel(2), tokio::runtime::Handle::current());
    let export = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        let send =
            |part| runtime.block_on(sender.send_timeout(part, SNAPSHOT_PART_READ_WITHIN)).map_err(|_| Error::Timeout);
        write_snapshot(&client, || sender.is_closed(), send)
    });
    Ok(futures::stream::try_unfold((parts, export), |(mut parts, export)| async {
        match parts.recv().await {
            Some(part) => Ok(Some((part, (parts, export)))),
            None => export.await.unwrap_or(Err(Error::Timeout)).map(|()| None),
        }
    }))
}

fn write_snapshot(
    client: &Client,
    is_cancelled: impl Fn() -> bool,
    send: impl Fn(pb::SnapshotResponse) -> Result<(), Error>,
) -> Result<(), Error> {
    let (view, context) = (client.keyspace.index.durable_view(), client.context());
    let store = Store::open(&view, &context)?;
    let write = |mut writer: Writer, take: &mut dyn FnMut(Vec<u8>) -> Result<(), Error>| {
        store.export(&mut |bucket, row| {
            writer.add(bucket, row);
            if writer.untaken_bytes() >= SNAPSHOT_PART_BYTES { take(writer.take()) } else { Ok(()) }
        })?;
        let (layout, last_pages, checksum) = writer.finish();
        take(last_pages).and_then(|()| take(checksum)).map(|()| layout)
    };
    let layout = write(Writer::default(), &mut |_| if is_cancelled() { Err(Error::Timeout) } else { Ok(()) })?;
    let mut remaining_bytes = layout.bytes();
    let mut send_parts = |bytes: Vec<u8>| {
        bytes.chunks(2 * SNAPSHOT_PART_BYTES).try_for_each(|blob| {
            remaining_bytes = remaining_bytes.saturating_sub(blob.len() as u64);
            send(pb::SnapshotResponse {
                header: store.header(),
                remaining_bytes,
                blob: blob.to_vec().into(),
                version: VERSION.into(),
            })
        })
    };
    write(Writer::new(layout), &mut send_parts).map(drop)
}

fn alarms(client: &Client, store: &Store<'_>) -> Vec<pb::AlarmMember> {
    let is_raised = store.is_full() && *client.keyspace.alarm.lock() != Alarm::Disarmed;
    is_raised.then(|| no_space(client)).into_iter().collect()
}

fn no_space(client: &Client) -> pb::AlarmMember {
    pb::AlarmMember { member_id: member_id(client.keyspace.own_address), alarm: AlarmType::Nospace.into() }
}
