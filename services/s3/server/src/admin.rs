//! The service `S3Stores`.

use std::sync::Arc;

use holdfast_reasons::Reason;
use holdfast_s3_data::{Client, verify_data, verify_generations};
use holdfast_s3_engine::access::{Caller, DeleteKey, ListKeys, PutKey};
use holdfast_s3_engine::buckets::{DescribeBuckets, DropBucket, GetBucket, PutBucket, Usage};
use holdfast_s3_engine::quotas::SetLimits;
use holdfast_s3_engine::state::GetStatus;
use holdfast_s3_engine::{self as engine, Action, Call};
use holdfast_service_store::Credentials;
use holdfast_service_store::admin::{admit_admins, invalid, unavailable};
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::s3_stores_server::{S3Stores, S3StoresServer};
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};

use crate::descriptions::{access_key, bucket, limits, parse_key, parse_limits, parse_public_access};
use crate::held::Held;
use crate::holders::StoreHolders;
use crate::settings::{self, Stored};
use crate::{Process, StoreRoutes, Volume};

const KEYS_AT_ONCE: usize = 500;

type Answer<T> = Result<Response<T>, Status>;

pub(crate) struct Admin(Arc<Process>);

/// A store whose index this server has open.
pub(crate) struct OpenStore {
    index: Arc<Volume>,
    held: Arc<Held>,
    client: Client,
}

pub(crate) fn service(process: Arc<Process>) -> Routes {
    Routes::new(S3StoresServer::with_interceptor(Admin(process), admit_admins))
}

#[tonic::async_trait]
impl S3Stores for Admin {
    async fn get_s3_store(&self, request: Request<v1::S3StoreRequest>) -> Answer<v1::S3StoreStatus> {
        self.open(&request.get_ref().volume_id).await?.status(&self.0).await.map(Response::new)
    }

    async fn configure_s3_store(&self, request: Request<v1::ConfigureS3StoreRequest>) -> Answer<v1::S3StoreStatus> {
        let v1::ConfigureS3StoreRequest { volume_id, settings } = request.into_inner();
        let store = self.open(&volume_id).await?;
        let mut settings = settings.unwrap_or_default();
        let limits =
            settings.limits.take().map(|limits| parse_limits(limits).ok_or_else(unknown_access)).transpose()?;
        let stored = stored(&store.ask(GetStatus).await?)?.with_values(settings);
        let stored = stored.map_err(|error| invalid(&format!("{error:#}")))?;
        if let Some(limits) = limits {
            store.ask(SetLimits(limits)).await?;
        }
        settings::save(&stored, &store.client).await.map_err(unavailable)?;
        self.0.announce_settings(store.index.route.id).await;
        store.status(&self.0).await.map(Response::new)
    }

    async fn check_s3_store(&self, request: Request<v1::CheckS3StoreRequest>) -> Answer<v1::S3Check> {
        let store = self.open(&request.get_ref().volume_id).await?;
        tokio::select! {
            check = store.check(request.get_ref().reads_data) => check.map(Response::new),
            () = store.index.route.wait_for_closing_of(&store.held) => Err(unavailable("the index has moved to another server")),
        }
    }

    async fn list_buckets(&self, request: Request<v1::S3StoreRequest>) -> Answer<v1::Buckets> {
        let v1::S3StoreRequest { volume_id, name } = request.into_inner();
        let store = self.open(&volume_id).await?;
        let buckets = match name.as_str() {
            "" => store.buckets().await?,
            _ => vec![bucket((name.clone(), store.ask(GetBucket::for_action(name, Action::ListBucket)).await?))],
        };
        Ok(Response::new(v1::Buckets { buckets }))
    }

    async fn put_bucket(&self, request: Request<v1::PutBucketRequest>) -> Answer<v1::Bucket> {
        let v1::PutBucketRequest { volume_id, name, settings, must_exist } = request.into_inner();
        let settings = settings.unwrap_or_default();
        let put = PutBucket {
            name: name.clone(),
            must_exist,
            namespace: settings.namespace,
            quota: Usage { bytes: settings.quota_bytes, objects: settings.quota_objects },
            is_public: settings.public_read,
            is_versioned: settings.versioning,
            has_lock: settings.object_lock,
            public_access: settings
                .allow_public
                .map(|number| parse_public_access(number).ok_or_else(unknown_access))
                .transpose()?,
            is_released: settings.released,
        };
        Ok(Response::new(bucket((name, self.open(&volume_id).await?.ask(put).await?))))
    }

    async fn delete_bucket(&self, request: Request<v1::DeleteBucketRequest>) -> Answer<v1::S3Deletion> {
        let v1::DeleteBucketRequest { volume_id, name, with_objects, namespace } = request.into_inner();
        self.open(&volume_id).await?.ask(DropBucket { name, with_objects, namespace }).await?;
        Ok(Response::new(v1::S3Deletion {}))
    }

    async fn list_access_keys(&self, request: Request<v1::S3StoreRequest>) -> Answer<v1::AccessKeys> {
        let v1::S3StoreRequest { volume_id, name } = request.into_inner();
        let (store, mut keys) = (self.open(&volume_id).await?, Vec::<v1::AccessKey>::new());
        if !name.is_empty() && !name.ends_with('/') {
            let found =
                store.ask(ListKeys { from: name.clone(), limit: 1 }).await?.into_iter().filter(|key| key.name == name);
            return Ok(Response::new(v1::AccessKeys { keys: found.map(access_key).collect() }));
        }
        loop {
            let from = keys.last().map_or_else(|| name.clone(), |last| format!("{}\0", last.name));
            let page = store.ask(ListKeys { from, limit: if keys.is_empty() { 16 } else { KEYS_AT_ONCE } }).await?;
            let (count, page) = (keys.len(), page.into_iter().take_while(|key| key.name.starts_with(&name)));
            keys.extend(page.map(|key| v1::AccessKey { secret: String::new(), ..access_key(key) }));
            if keys.len() == count {
                return Ok(Response::new(v1::AccessKeys { keys }));
            }
        }
    }

    async fn put_access_key(&self, request: Request<v1::PutAccessKeyRequest>) -> Answer<v1::AccessKey> {
        let v1::PutAccessKeyRequest { volume_id, key, imported } = request.into_inner();
        let mut key = parse_key(key.unwrap_or_default()).ok_or_else(unknown_access)?;
        let credentials =
            Credentials::for_key(&key.name, imported.then_some(Credentials { id: key.id, secret: key.secret }))?;
        key.id = credentials.id;
        key.secret = credentials.secret;
        Ok(Response::new(access_key(self.open(&volume_id).await?.ask(PutKey { key, is_imported: imported }).await?)))
    }

    async fn delete_access_key(&self, request: Request<v1::S3StoreRequest>) -> Answer<v1::S3Deletion> {
        let v1::S3StoreRequest { volume_id, name } = request.into_inner();
        self.open(&volume_id).await?.ask(DeleteKey { name }).await?;
        Ok(Response::new(v1::S3Deletion {}))
    }
}

impl Admin {
    async fn open(&self, volume_id: &str) -> Result<OpenStore, Status> {
        self.0.open_store(volume_id, |index| OpenStore::of(&self.0, index)).await
    }
}

impl OpenStore {
    /// Waits until the volume is open. `None`: it has left the view, or does not answer.
    pub async fn of(process: &Arc<Process>, index: Arc<Volume>) -> Option<OpenStore> {
        let held = index.route.opened().await?;
        let holders =
            Arc::new(StoreHolders { routes: StoreRoutes::new(process, &index), opening: Some(Arc::clone(&held)) });
        let store_id = Client::status(Arc::clone(&holders) as _).await.ok()?.state.store_id;
        Some(OpenStore { index, held, client: Client::new(holders, store_id, None) })
    }

    pub async fn status(&self, process: &Process) -> Result<v1::S3StoreStatus, Status> {
        let status = self.ask(GetStatus).await?;
        let stored = stored(&status)?;
        let state = &status.state;
        let limits = Some(limits(status.extension.clone().unwrap_or_default().limits));
        Ok(v1::S3StoreStatus {
            settings: Some(v1::S3Settings { limits, ..stored.public_values() }),
            urls: process.urls(&self.index, &stored.values),
            authority: stored.authority_certificate,
            size_bytes: state.size_bytes(),
            used_bytes: status.used_bytes(),
            index_bytes: state.index_bytes,
            index_quota_bytes: status.index_quota_bytes,
            buckets: state.buckets,
            data_volumes: state.data_volumes.iter().filter(|space| space.segments > 0).count() as u32,
        })
    }

    pub async fn buckets(&self) -> Result<Vec<v1::Bucket>, Status> {
        Ok(self.ask(DescribeBuckets).await?.into_iter().map(bucket).collect())
    }

    async fn ask<C: Call>(&self, call: C) -> Result<C::Answer, Status> {
        self.client.ask(&Caller::Server, call).await.map_err(status)
    }

    async fn check(&self, reads_data: bool) -> Result<v1::S3Check, Status> {
        let Held::Index(index) = &*self.held else { return Err(invalid("the volume has no index")) };
        let mut report = index.check().await.map_err(unavailable)?;
        verify_generations(&self.client, &mut report).await.map_err(status)?;
        let read_bytes = if reads_data { verify_data(&self.client, &mut report).await.map_err(status)? } else { 0 };
        let engine::Report { problems, objects, live_bytes, used_segments, segments, trash } = report;
        Ok(v1::S3Check { problems, objects, live_bytes, used_segments, segments, trash, read_bytes })
    }
}

fn stored(status: &engine::state::Status) -> Result<Stored, Status> {
    Stored::of(status.settings.as_deref())
        .map_err(unavailable)?
        .ok_or_else(|| unavailable("the store has no settings yet"))
}

fn status(error: engine::Error) -> Status {
    use engine::Code::{BucketAlreadyExists, BucketNotEmpty, InternalError, InvalidAccessKeyId, NoSuchBucket};
    let (code, reason) = match error.code {
        NoSuchBucket | InvalidAccessKeyId => (Code::NotFound, Reason::InvalidArgument),
        BucketAlreadyExists => (Code::AlreadyExists, Reason::NameTaken),
        BucketNotEmpty => (Code::FailedPrecondition, Reason::InvalidArgument),
        InternalError => (Code::Internal, Reason::ServerFailed),
        code if code.status() >= 500 => (Code::Unavailable, Reason::NoServer),
        _ => (Code::InvalidArgument, Reason::InvalidArgument),
    };
    refuse(code, reason, &error.message)
}

fn unknown_access() -> Status {
    invalid("an access is unknown")
}
