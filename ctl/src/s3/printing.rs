//! Prints stores, buckets, keys and checks.

use std::collections::BTreeMap;

use anyhow::Result;
use holdfast_types::units::format_size;
use holdfast_wire_api::v1;
use serde_json::{Value, json};

use super::store::Description;
use crate::args::Format;
use crate::output::{print_json, print_line, print_table};
use crate::service;
use crate::store::is_first_part;

pub fn print_stores(stores: &[Description], format: Format) -> Result<()> {
    if format.json {
        return print_json(&stores.iter().map(store_json).collect());
    }
    let row = |store: &Description| store.row(|status| status.buckets, state(store));
    print_table(&["NAME", "SIZE", "USED", "BUCKETS", "PORT", "STATE"], &stores.iter().map(row).collect::<Vec<_>>());
    Ok(())
}

pub fn print_store(store: &Description, format: Format) -> Result<()> {
    if format.json {
        return print_json(&store_json(store));
    }
    print_stores(std::slice::from_ref(store), format)?;
    let Ok(status) = &store.status else { return Ok(()) };
    let settings = status.settings.clone().unwrap_or_default();
    print_line!("\nendpoints:  {}", status.urls.join(","));
    print_line!("tls:        {}", if settings.plain_http { "optional" } else { "required" });
    if !settings.domain.is_empty() {
        print_line!("domain:     {}", settings.domain);
    }
    if let Some(limits) = settings.limits {
        print_line!("public:     buckets may allow {}", public_access(limits.allow_public()));
        if let Some(days) = limits.max_retention_days {
            print_line!("retention:  at most {days} days");
        }
        if limits.namespace_quota_bytes > 0 {
            print_line!("quota:      {} for each namespace", format_size(limits.namespace_quota_bytes));
        }
    }
    print_line!("index:      {} of {}\n", format_size(status.index_bytes), format_size(status.index_quota_bytes));
    let row = |volume: &v1::Volume| {
        let content = if is_first_part(volume) { "index" } else { "data" };
        vec![
            volume.name.clone(),
            content.into(),
            format_size(volume.size_bytes),
            volume.server().unwrap_or_else(|_| "-".into()),
        ]
    };
    print_table(&["VOLUME", "CONTENT", "SIZE", "HOLDER"], &store.volumes.iter().map(row).collect::<Vec<_>>());
    Ok(())
}

pub fn print_check(check: &v1::S3Check, format: Format) -> Result<()> {
    if format.json {
        return print_json(&json!({
            "problems": check.problems,
            "objects": check.objects,
            "liveBytes": check.live_bytes,
            "usedSegments": check.used_segments,
            "segments": check.segments,
            "trash": check.trash,
            "readBytes": check.read_bytes,
        }));
    }
    print_line!("objects:    {}, with older versions", check.objects);
    print_line!(
        "data:       {} in {} of {} segments",
        format_size(check.live_bytes),
        check.used_segments,
        check.segments
    );
    print_line!("trash:      {} entries wait to be freed", check.trash);
    if check.read_bytes > 0 {
        print_line!("read:       {}", format_size(check.read_bytes));
    }
    service::print_check_problems(&check.problems);
    Ok(())
}

pub fn print_buckets(buckets: &[v1::Bucket], format: Format) -> Result<()> {
    let versioning = |settings: &v1::BucketSettings| {
        settings.versioning.map_or("off", |is_on| if is_on { "enabled" } else { "suspended" })
    };
    let buckets = buckets.iter().map(|bucket| (bucket, bucket.settings.clone().unwrap_or_default()));
    if format.json {
        let as_json = |(bucket, settings): (&v1::Bucket, v1::BucketSettings)| {
            json!({
                "name": bucket.name,
                "usedBytes": bucket.used_bytes,
                "objects": bucket.objects,
                "quotaBytes": settings.quota_bytes,
                "quotaObjects": settings.quota_objects,
                "versioning": versioning(&settings),
                "objectLock": settings.object_lock,
                "publicRead": settings.public_read,
                "allowPublic": public_access(settings.allow_public()),
                "released": settings.released,
                "indexBytes": bucket.index_bytes,
                "namespace": settings.namespace,
            })
        };
        return print_json(&buckets.map(as_json).collect());
    }
    let row = |(bucket, settings): (&v1::Bucket, v1::BucketSettings)| {
        let of = |used, quota, show: fn(u64) -> String| {
            if quota == 0 { show(used) } else { format!("{} of {}", show(used), show(quota)) }
        };
        vec![
            bucket.name.clone(),
            of(bucket.used_bytes, settings.quota_bytes, format_size),
            of(bucket.objects, settings.quota_objects, |count| count.to_string()),
            if settings.object_lock { "with lock" } else { versioning(&settings) }.to_owned(),
            publicity(&settings),
            Some(settings.namespace).filter(|namespace| !namespace.is_empty()).unwrap_or_else(|| "-".into()),
            format_size(bucket.index_bytes),
        ]
    };
    print_table(
        &["NAME", "USED", "OBJECTS", "VERSIONING", "PUBLIC", "NAMESPACE", "INDEX"],
        &buckets.map(row).collect::<Vec<_>>(),
    );
    Ok(())
}

pub fn print_keys(keys: &[v1::AccessKey], format: Format) -> Result<()> {
    let rights = |key: &v1::AccessKey| -> BTreeMap<String, &str> {
        let name = |access: i32| ["read", "write", "owner"].get(access as usize).copied().unwrap_or("unknown");
        key.buckets.iter().map(|(bucket, access)| (bucket.clone(), name(*access))).collect()
    };
    if format.json {
        let as_json = |key: &v1::AccessKey| {
            json!({
                "name": key.name,
                "id": key.id,
                "createsBuckets": key.may_create_buckets,
                "allowPublic": public_access(key.allow_public()),
                "buckets": rights(key),
            })
        };
        return print_json(&keys.iter().map(as_json).collect());
    }
    let row = |key: &v1::AccessKey| {
        let rights: Vec<_> = rights(key).iter().map(|(bucket, access)| format!("{bucket}={access}")).collect();
        let rights = if rights.is_empty() { "-".to_owned() } else { rights.join(",") };
        vec![key.name.clone(), key.id.clone(), if key.may_create_buckets { "yes" } else { "no" }.to_owned(), rights]
    };
    print_table(&["NAME", "ID", "CREATES BUCKETS", "OTHER BUCKETS"], &keys.iter().map(row).collect::<Vec<_>>());
    Ok(())
}

fn store_json(store: &Description) -> Value {
    let details = store.status.as_ref().ok().map(|status| {
        let settings = status.settings.clone().unwrap_or_default();
        json!({
            "state": state(store),
            "endpoints": status.urls,
            "sizeBytes": status.size_bytes,
            "usedBytes": status.used_bytes,
            "indexBytes": status.index_bytes,
            "indexQuotaBytes": status.index_quota_bytes,
            "buckets": status.buckets,
            "plainHttp": settings.plain_http,
            "serverNames": settings.names,
            "domain": settings.domain,
            "allowPublic": settings.limits.map(|limits| public_access(limits.allow_public())),
            "maxRetentionDays": settings.limits.and_then(|limits| limits.max_retention_days),
            "namespaceQuotaBytes": settings.limits.map(|limits| limits.namespace_quota_bytes),
        })
    });
    store.json(details)
}

fn public_access(access: v1::PublicAccess) -> String {
    format!("{access:?}").to_lowercase()
}

fn publicity(settings: &v1::BucketSettings) -> String {
    match settings.allow_public() {
        _ if settings.public_read => "yes".into(),
        v1::PublicAccess::None => "no".into(),
        access => format!("allows-{}", public_access(access)),
    }
}

fn state(store: &Description) -> String {
    store.state(|_| store.lacks_volume().then_some("a data volume is missing"))
}
