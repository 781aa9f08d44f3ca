//! Buckets, keys and limits, between the index and the service `S3Stores`.

use holdfast_s3_engine::access::{Access, KeyDescription};
use holdfast_s3_engine::buckets::{Bucket, Versioning};
use holdfast_s3_engine::quotas::Limits;
use holdfast_s3_engine::settings::PublicAccess;
use holdfast_wire_api::v1;

const ACCESS: [(v1::BucketAccess, Access); 3] = [
    (v1::BucketAccess::Read, Access::Read),
    (v1::BucketAccess::Write, Access::Write),
    (v1::BucketAccess::Owner, Access::Owner),
];
const PUBLIC_ACCESS: [(v1::PublicAccess, PublicAccess); 4] = [
    (v1::PublicAccess::None, PublicAccess::None),
    (v1::PublicAccess::Get, PublicAccess::Get),
    (v1::PublicAccess::List, PublicAccess::List),
    (v1::PublicAccess::Write, PublicAccess::Write),
];

pub(crate) fn bucket((name, bucket): (String, Bucket)) -> v1::Bucket {
    let settings = v1::BucketSettings {
        quota_bytes: bucket.quota.bytes,
        quota_objects: bucket.quota.objects,
        versioning: (bucket.versioning != Versioning::Never).then_some(bucket.versioning == Versioning::Enabled),
        public_read: bucket.is_public,
        object_lock: bucket.lock.is_some(),
        namespace: bucket.namespace,
        allow_public: Some(number_of(&PUBLIC_ACCESS, bucket.extension.public_access)),
        released: bucket.extension.is_released,
    };
    v1::Bucket {
        name,
        settings: Some(settings),
        used_bytes: bucket.usage.bytes,
        objects: bucket.usage.objects,
        index_bytes: bucket.extension.row_bytes,
        created_ms: bucket.created,
        creator_id: Some(bucket.creator.unwrap_or_default()),
    }
}

pub(crate) fn access_key(key: KeyDescription) -> v1::AccessKey {
    let KeyDescription { name, id, secret, may_create_buckets, buckets, public_access } = key;
    let buckets = buckets.into_iter().map(|(bucket, access)| (bucket, number_of(&ACCESS, access))).collect();
    v1::AccessKey {
        name,
        id,
        secret,
        may_create_buckets,
        buckets,
        allow_public: number_of(&PUBLIC_ACCESS, public_access),
    }
}

pub(crate) fn limits(limits: Limits) -> v1::S3Limits {
    v1::S3Limits {
        allow_public: number_of(&PUBLIC_ACCESS, limits.public_access),
        max_retention_days: limits.retention_days,
        namespace_quota_bytes: limits.namespace_bytes,
    }
}

/// Here and below, `None` means that an access is unknown.
pub(crate) fn parse_key(key: v1::AccessKey) -> Option<KeyDescription> {
    let v1::AccessKey { name, id, secret, may_create_buckets, buckets, allow_public } = key;
    let buckets = buckets
        .into_iter()
        .map(|(bucket, access)| Some((bucket, value_of(&ACCESS, access)?)))
        .collect::<Option<_>>()?;
    Some(KeyDescription {
        name,
        id,
        secret,
        may_create_buckets,
        buckets,
        public_access: parse_public_access(allow_public)?,
    })
}

pub(crate) fn parse_limits(limits: v1::S3Limits) -> Option<Limits> {
    Some(Limits {
        public_access: parse_public_access(limits.allow_public)?,
        retention_days: limits.max_retention_days,
        namespace_bytes: limits.namespace_quota_bytes,
    })
}

pub(crate) fn parse_public_access(number: i32) -> Option<PublicAccess> {
    value_of(&PUBLIC_ACCESS, number)
}

fn number_of<T: PartialEq>(table: &[(impl Into<i32> + Copy, T)], value: T) -> i32 {
    table.iter().find(|(_, known)| *known == value).expect("the table has every value").0.into()
}

fn value_of<T: Copy>(table: &[(impl Into<i32> + Copy, T)], number: i32) -> Option<T> {
    table.iter().find(|(known, _)| (*known).into() == number).map(|(_, value)| *value)
}
