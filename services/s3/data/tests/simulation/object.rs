//! [`Object`]: the requests for one key, as a gateway makes them.

use std::sync::{Arc, LazyLock};

use holdfast_s3_data::{Buffers, Client, CustomerKey, Download, Share, Source, Upload};
use holdfast_s3_engine::Result;
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::bodies::NewBody;
use holdfast_s3_engine::checksum::{Algorithm, Hasher};
use holdfast_s3_engine::deletions::{DeleteObjects, Deletion};
use holdfast_s3_engine::objects::{Found, GetObject, Name, PutObject, Selection};
use holdfast_s3_engine::versions::Attributes;
use holdfast_testkit_random::Prng;

pub const BUCKET: &str = "data";

/// Every object is a part of it.
pub static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| Prng::new(0).bytes(8 << 20));

pub struct Object<'a> {
    pub client: &'a Client,
    pub name: Name,
    pub share: Share,
    pub key: Option<Arc<CustomerKey>>,
}

impl Object<'_> {
    /// With a tenant of its own.
    pub fn new(client: &Client, key: impl ToString, is_encrypted: bool) -> Object<'_> {
        Object {
            client,
            name: Name { bucket: BUCKET.into(), key: key.to_string() },
            share: Buffers::new(256 << 20).share(),
            key: is_encrypted.then(|| Arc::new(CustomerKey::new(&[7; 32]))),
        }
    }

    pub async fn put(&self, data: &[u8]) -> Result<()> {
        let mut upload = self.begin_upload(Some(data.len())).await?;
        upload.write(data).await?;
        self.commit(upload).await?
    }

    pub async fn begin_upload(&self, size: Option<usize>) -> Result<Upload> {
        self.client.upload(&self.share, size.map(|size| size as u64), self.key.clone()).await
    }

    /// The inner result is that of the commit, which is not sent after the outer error.
    pub async fn commit(&self, upload: Upload) -> Result<Result<()>> {
        let mut attributes = Attributes::default();
        attributes.set_key_digest(self.key.as_ref().map(|key| key.new_digest()));
        let body = |pieces| NewBody { pieces, md5: [0; 16], checksum: Hasher::new(Algorithm::Crc32).finish() };
        let put = |pieces, slices| PutObject {
            name: self.name.clone(),
            body: body(pieces),
            attributes,
            conditions: Default::default(),
            slices,
        };
        Ok(upload.finish().await?.commit(&Caller::Server, put).await.map(drop))
    }

    pub async fn delete(&self) -> Result<()> {
        let deletions = vec![Deletion { key: self.name.key.clone(), ..Deletion::default() }];
        self.client
            .change(&Caller::Server, DeleteObjects { bucket: BUCKET.into(), deletions, bypasses_governance: false })
            .await
            .map(drop)
    }

    pub async fn get(&self, selection: Selection) -> Result<Vec<u8>> {
        self.read(self.find(selection).await?).await
    }

    pub async fn find(&self, selection: Selection) -> Result<Found> {
        self.client
            .ask(
                &Caller::Server,
                GetObject { name: self.name.clone(), selection, reads_data: true, ..GetObject::default() },
            )
            .await
    }

    pub async fn read(&self, found: Found) -> Result<Vec<u8>> {
        let mut download = self.begin_download(found).await?;
        let mut data = Vec::new();
        while let Some(bytes) = download.next().await? {
            data.extend_from_slice(&bytes);
        }
        Ok(data)
    }

    pub async fn begin_download(&self, Found { version, range, locations, .. }: Found) -> Result<Download> {
        let source = Source {
            content: version.object.unwrap().content,
            range: range.unwrap(),
            locations,
            key: self.key.clone(),
        };
        self.client.download(&self.share, source).await
    }
}
