//! The services `Keyspaces` and `KeyspaceChecks`.

use std::sync::Arc;
use std::time::Duration;

use holdfast_keyspace_engine::{Check, State, Store};
use holdfast_reasons::Reason;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1::keyspace_checks_server::{KeyspaceChecks, KeyspaceChecksServer};
use holdfast_wire_api::v1::keyspaces_server::{Keyspaces, KeyspacesServer};
use holdfast_wire_api::{channel, v1};
use holdfast_wire_etcd::Error;
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::sync::SemaphorePermit;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::Server;
use crate::client::{Client, in_time};
use crate::keyspace::Keyspace;
use crate::settings::{self, Settings, Stored};

/// Time for a keyspace that is being opened.
const OPEN_WITHIN: Duration = Duration::from_secs(3);
const IMPORT_MESSAGE_WITHIN: Duration = Duration::from_secs(60);
const IMPORT_MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The limit of a common name in X.509.
const USER_BYTES_MAX: usize = 64;

type Answer = Result<Response<v1::KeyspaceStatus>, Status>;

struct Admin(Arc<Server>);

pub(crate) async fn serve(server: Arc<Server>, listener: TcpListener) {
    let config = server.config.clone();
    let incoming = channel::incoming_of_admins(listener, move || config.tls().ok());
    let checks = KeyspaceChecksServer::new(Admin(Arc::clone(&server)));
    let service = KeyspacesServer::new(Admin(server)).max_decoding_message_size(IMPORT_MESSAGE_BYTES_MAX);
    let ended = tonic::transport::Server::builder()
        .add_service(service)
        .add_service(checks)
        .serve_with_incoming(incoming)
        .await;
    tracing::error!(?ended, "the API of this server has failed");
    std::process::exit(1);
}

#[tonic::async_trait]
impl Keyspaces for Admin {
    async fn get_keyspace(&self, request: Request<v1::GetKeyspaceRequest>) -> Answer {
        answer(&self.client(&request.get_ref().volume_id).await?).await
    }

    async fn configure_keyspace(&self, request: Request<v1::ConfigureKeyspaceRequest>) -> Answer {
        let v1::ConfigureKeyspaceRequest { volume_id, settings } = request.into_inner();
        let (client, values) = (self.client(&volume_id).await?, settings.unwrap_or_default());
        settings::validate(&values).map_err(|error| invalid(&error.to_string()))?;
        // A task, so that what is stored is also in force if the caller leaves.
        tokio::spawn(configure(client.clone(), values)).await.map_err(internal)??;
        answer(&client).await
    }

    async fn issue_credentials(
        &self,
        request: Request<v1::IssueCredentialsRequest>,
    ) -> Result<Response<v1::Credentials>, Status> {
        let v1::IssueCredentialsRequest { volume_id, user } = request.into_inner();
        if !(1..=USER_BYTES_MAX).contains(&user.len()) {
            return Err(invalid(&format!("user: 1 to {USER_BYTES_MAX} bytes are expected")));
        }
        let client = self.client(&volume_id).await?;
        client.read(|_| Ok(())).await.map_err(status)?;
        client.keyspace.settings().issue(&user).map(Response::new).map_err(internal)
    }

    async fn import_snapshot(&self, request: Request<Streaming<v1::ImportSnapshotRequest>>) -> Answer {
        let mut messages = request.into_inner();
        let mut message = next_part(&mut messages).await?;
        let client = self.client(&message.volume_id).await?;
        let _turn = turn(&client.keyspace).await?;
        while !client.write(|store, _| store.prepare_import()).await.map_err(status)? {}
        loop {
            let rows = client.write(|store, _| {
                message.rows.iter().try_for_each(|row| store.import(&row.bucket, &row.key, &row.value))
            });
            rows.await.map_err(status)?;
            if message.is_last {
                client.write(|store, _| store.finish_import()).await.map_err(status)?;
                return answer(&client).await;
            }
            message = next_part(&mut messages).await?;
        }
    }
}

#[tonic::async_trait]
impl KeyspaceChecks for Admin {
    async fn check_keyspace(
        &self,
        request: Request<v1::GetKeyspaceRequest>,
    ) -> Result<Response<v1::KeyspaceCheck>, Status> {
        let client = self.client(&request.get_ref().volume_id).await?;
        // Like a snapshot, it keeps the space of former rows, so only one of them runs.
        let _turn = in_time(client.keyspace.exporting.acquire()).await.map_err(status)?;
        client.read(|_| Ok(())).await.map_err(status)?;
        let view = client.keyspace.index.durable_view();
        let checked = tokio::task::block_in_place(|| Store::open(&view, &client.context())?.check());
        let Check { problems, keys, versions, leases, .. } = checked.map_err(status)?;
        Ok(Response::new(v1::KeyspaceCheck { problems, keys, versions, leases }))
    }
}

impl Admin {
    async fn client(&self, volume_id: &str) -> Result<Client, Status> {
        let id: VolumeId = volume_id.parse().map_err(|_| invalid("volume_id: it is no identifier"))?;
        let route = self.0.routes().get(&id).cloned();
        let keyspace = tokio::time::timeout(OPEN_WITHIN, async { route?.opened().await }).await.ok().flatten();
        keyspace.map(|keyspace| Client::of_server(&keyspace)).ok_or_else(|| {
            let message = format!("the server at {} does not serve the keyspace yet", self.0.config.listen);
            refuse(Code::Unavailable, Reason::NoServer, &message)
        })
    }
}

pub(crate) fn keyspace_status(keyspace: &Keyspace, state: State) -> v1::KeyspaceStatus {
    let settings = keyspace.settings();
    v1::KeyspaceStatus {
        settings: Some(settings.values.clone()),
        authority: settings.stored.authority_certificate.clone(),
        urls: keyspace.members().into_iter().map(|member| keyspace.url_of(member)).collect(),
        revision: state.revision,
        compacted_revision: state.compacted,
        used_bytes: if keyspace.index.lacks_space() {
            state.used_bytes.max(keyspace.quota_bytes())
        } else {
            state.used_bytes
        },
        quota_bytes: keyspace.quota_bytes(),
        leases: state.leases,
        watchers: keyspace.hub().watchers.count() as u64,
        connections: (keyspace.connections.count() + keyspace.connections.elsewhere.get()) as u64,
        has_authentication: state.has_authentication,
        is_importing: state.is_importing,
    }
}

async fn configure(client: Client, values: v1::KeyspaceSettings) -> Result<(), Status> {
    let keyspace = &client.keyspace;
    let _turn = turn(keyspace).await?;
    let former = keyspace.settings().stored.clone();
    let stored = if former.values.authority_generation == values.authority_generation {
        Stored { values, ..former }
    } else {
        Stored::new(keyspace.id, values).map_err(internal)?
    };
    let settings = Arc::new(Settings::new(stored).map_err(internal)?);
    let written = client.write(|store, _| {
        store.set_settings(settings.stored.encode_to_vec());
        Ok(())
    });
    // If it is unknown which settings are stored, the next opening finds out.
    written.await.inspect_err(|error| keyspace.fail(&format!("cannot store its settings: {error}"))).map_err(status)?;
    keyspace.settings.send_replace(Some(settings));
    Ok(())
}

async fn answer(client: &Client) -> Answer {
    let state = client.read(|store| Ok(store.state())).await.map_err(status)?;
    Ok(Response::new(keyspace_status(&client.keyspace, state)))
}

async fn turn(keyspace: &Keyspace) -> Result<SemaphorePermit<'_>, Status> {
    let turn = tokio::time::timeout(OPEN_WITHIN, keyspace.administration.acquire()).await.ok().and_then(Result::ok);
    turn.ok_or_else(|| {
        refuse(Code::Aborted, Reason::NotAllowed, "an import into the keyspace is under way; wait for its end")
    })
}

async fn next_part(messages: &mut Streaming<v1::ImportSnapshotRequest>) -> Result<v1::ImportSnapshotRequest, Status> {
    let message = tokio::time::timeout(IMPORT_MESSAGE_WITHIN, messages.message()).await.unwrap_or(Ok(None))?;
    message.ok_or_else(|| invalid("the snapshot has ended before its last part"))
}

fn status(error: Error) -> Status {
    match error {
        Error::Invalid(message) => invalid(&message),
        Error::NoSpace => invalid(
            "the snapshot is larger than the keyspace, or the disks are full; raise its size or free space, and \
             import the snapshot again",
        ),
        error => refuse(Code::Unavailable, Reason::NoServer, &error.to_string()),
    }
}

fn invalid(message: &str) -> Status {
    refuse(Code::InvalidArgument, Reason::InvalidArgument, message)
}

fn internal(error: impl std::fmt::Display) -> Status {
    refuse(Code::Internal, Reason::ServerFailed, &error.to_string())
}
