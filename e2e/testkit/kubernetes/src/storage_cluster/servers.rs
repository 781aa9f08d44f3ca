//! Simulates the servers of keyspaces and S3 stores, and what they keep in their volumes.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_service_names::s3::size_of_store;
use holdfast_service_names::{keyspace_quota_bytes, server_name};
use holdfast_wire_api::labels::RESTORE_LABEL;
use holdfast_wire_api::v1;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

use super::{State, StorageCluster};

/// Of a volume, a snapshot or a backup.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Content {
    /// The numbers of what clients have written. The model has one bucket in a store, whose deletion removes them.
    pub writes: BTreeSet<u64>,
    pub keys: BTreeMap<String, v1::AccessKey>,
    buckets: BTreeMap<String, v1::Bucket>,
    keyspace: v1::KeyspaceSettings,
    store: v1::S3Settings,
    pub tables: TablePart,
}

/// What a part of a table store keeps in its volume.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TablePart {
    /// The identifier of the volume with which its store began. Empty: no store uses it yet.
    pub store_id: String,
    pub used_bytes: u64,
    /// Only the first part has this and the following.
    pub part_count: u8,
    pub keys: BTreeMap<String, v1::TableKey>,
    pub settings: v1::TableSettings,
}

impl StorageCluster {
    /// `id`: of a volume or a snapshot.
    pub fn content(&self, id: &str) -> Content {
        self.lock().content(id)
    }

    pub fn server_changes(&self) -> u64 {
        self.lock().server_changes
    }

    /// Returns whether the epoch is still that of the volume's holder.
    pub fn write(&self, volume_id: &str, epoch: u64, content: Content) -> bool {
        let mut state = self.lock();
        let may_write = state
            .attachments
            .get(volume_id)
            .is_some_and(|attachment| attachment.holder.is_some() && attachment.epoch == epoch);
        if may_write {
            state.contents.insert(volume_id.to_owned(), content);
        }
        may_write
    }

    /// Attaches the free volumes of services to servers, as their leaders do.
    pub fn run_pools(&self) {
        let mut state = self.lock();
        for volume in state.volumes() {
            if let Some(kind) = volume.service_kind()
                && volume.attached_to.is_empty()
                && !volume.labels.contains_key(RESTORE_LABEL)
            {
                let holder = server_name(kind.pool(), ([127, 0, 0, 1], kind.api_port()).into(), 0);
                state
                    .attach_volume(v1::AttachVolumeRequest {
                        volume_id: volume.volume_id,
                        holder,
                        ..Default::default()
                    })
                    .unwrap();
            }
        }
        state.add_table_parts();
    }

    pub(super) async fn answer_as_server(&self, method: &str, request: Request<Body>) -> Response<Body> {
        match method {
            "GetKeyspace" => self.answer(request, State::get_keyspace).await,
            "ConfigureKeyspace" => self.answer(request, State::configure_keyspace).await,
            "IssueCredentials" => self.answer(request, State::issue_credentials).await,
            "GetS3Store" => self.answer(request, State::get_s3_store).await,
            "ConfigureS3Store" => self.answer(request, State::configure_s3_store).await,
            "ListBuckets" => self.answer(request, State::list_buckets).await,
            "PutBucket" => self.answer(request, State::put_bucket).await,
            "DeleteBucket" => self.answer(request, State::delete_bucket).await,
            "ListAccessKeys" => self.answer(request, State::list_access_keys).await,
            "PutAccessKey" => self.answer(request, State::put_access_key).await,
            "DeleteAccessKey" => self.answer(request, State::delete_access_key).await,
            "GetTableStore" => self.answer(request, State::get_table_store).await,
            "ConfigureTableStore" => self.answer(request, State::configure_table_store).await,
            "ListTableKeys" => self.answer(request, State::list_table_keys).await,
            "PutTableKey" => self.answer(request, State::put_table_key).await,
            "DeleteTableKey" => self.answer(request, State::delete_table_key).await,
            method => panic!("the simulated storage cluster does not support {method}"),
        }
    }
}

impl State {
    pub(super) fn content(&self, id: &str) -> Content {
        self.contents.get(id).cloned().unwrap_or_default()
    }

    pub(super) fn served(&self, volume_id: &str) -> Result<(v1::Volume, Content), Status> {
        let volume = self.find(volume_id).ok().filter(|volume| volume.server().is_ok());
        Ok((volume.ok_or_else(|| Status::unavailable("this server does not hold it"))?, self.content(volume_id)))
    }

    pub(super) fn changed(&mut self, volume_id: &str) -> Result<&mut Content, Status> {
        self.served(volume_id)?;
        self.server_changes += 1;
        Ok(self.contents.entry(volume_id.to_owned()).or_default())
    }

    /// The identifier of the volume stands for its authority.
    fn get_keyspace(&mut self, request: v1::GetKeyspaceRequest) -> Result<v1::KeyspaceStatus, Status> {
        let (volume, content) = self.served(&request.volume_id)?;
        Ok(v1::KeyspaceStatus {
            settings: Some(content.keyspace),
            authority: volume.volume_id,
            quota_bytes: keyspace_quota_bytes(volume.size_bytes),
            ..Default::default()
        })
    }

    fn configure_keyspace(&mut self, request: v1::ConfigureKeyspaceRequest) -> Result<v1::KeyspaceStatus, Status> {
        self.changed(&request.volume_id)?.keyspace = request.settings.unwrap();
        self.get_keyspace(v1::GetKeyspaceRequest { volume_id: request.volume_id })
    }

    fn issue_credentials(&mut self, request: v1::IssueCredentialsRequest) -> Result<v1::Credentials, Status> {
        self.served(&request.volume_id)?;
        Ok(v1::Credentials { authority: request.volume_id, certificate: request.user, key: "key".into() })
    }

    fn get_s3_store(&mut self, request: v1::S3StoreRequest) -> Result<v1::S3StoreStatus, Status> {
        let (index, content) = self.served(&request.volume_id)?;
        let has_data = |volume: &v1::Volume| {
            volume.part().is_some_and(|part| part.number > 0 && part.is_sibling(index.part().unwrap()))
        };
        let sizes: Vec<u64> = self.volumes().into_iter().filter(has_data).map(|volume| volume.size_bytes).collect();
        Ok(v1::S3StoreStatus {
            settings: Some(content.store),
            authority: request.volume_id,
            size_bytes: size_of_store(&sizes),
            buckets: content.buckets.len() as _,
            data_volumes: sizes.len() as u32,
            ..Default::default()
        })
    }

    fn configure_s3_store(&mut self, request: v1::ConfigureS3StoreRequest) -> Result<v1::S3StoreStatus, Status> {
        self.changed(&request.volume_id)?.store = request.settings.unwrap();
        self.get_s3_store(v1::S3StoreRequest { volume_id: request.volume_id, name: String::new() })
    }

    fn list_buckets(&mut self, request: v1::S3StoreRequest) -> Result<v1::Buckets, Status> {
        let (_, mut content) = self.served(&request.volume_id)?;
        Ok(v1::Buckets { buckets: vec![content.buckets.remove(&request.name).ok_or_else(missing)?] })
    }

    fn put_bucket(&mut self, request: v1::PutBucketRequest) -> Result<v1::Bucket, Status> {
        let buckets = &mut self.changed(&request.volume_id)?.buckets;
        if request.must_exist && !buckets.contains_key(&request.name) {
            return Err(missing());
        }
        let bucket = v1::Bucket { name: request.name.clone(), settings: request.settings, ..Default::default() };
        buckets.insert(request.name, bucket.clone());
        Ok(bucket)
    }

    fn delete_bucket(&mut self, request: v1::DeleteBucketRequest) -> Result<v1::S3Deletion, Status> {
        let content = self.changed(&request.volume_id)?;
        content.buckets.remove(&request.name).ok_or_else(missing)?;
        content.writes.clear();
        Ok(v1::S3Deletion {})
    }

    fn list_access_keys(&mut self, request: v1::S3StoreRequest) -> Result<v1::AccessKeys, Status> {
        let (_, mut content) = self.served(&request.volume_id)?;
        if let Some(key) = content.keys.remove(&request.name) {
            return Ok(v1::AccessKeys { keys: vec![key] });
        }
        let keys = content.keys.into_values().filter(|key| key.name.starts_with(&request.name));
        Ok(v1::AccessKeys { keys: keys.map(|key| v1::AccessKey { secret: String::new(), ..key }).collect() })
    }

    fn put_access_key(&mut self, request: v1::PutAccessKeyRequest) -> Result<v1::AccessKey, Status> {
        let key = request.key.unwrap();
        let new = v1::AccessKey { secret: format!("{}-{}", request.volume_id, self.server_changes), ..key.clone() };
        let stored = self.changed(&request.volume_id)?.keys.entry(key.name).or_insert(new);
        stored.buckets = key.buckets;
        Ok(stored.clone())
    }

    fn delete_access_key(&mut self, request: v1::S3StoreRequest) -> Result<v1::S3Deletion, Status> {
        self.changed(&request.volume_id)?.keys.remove(&request.name).ok_or_else(missing)?;
        Ok(v1::S3Deletion {})
    }
}

pub(super) fn missing() -> Status {
    Status::not_found("the store has nothing of this name")
}
