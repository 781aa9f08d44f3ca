//! The operations on buckets themselves.

use holdfast_s3_engine::buckets::{
    Bucket, CreateBucket, DeleteBucket, GetBucket, ListBuckets, SetVersioning, Versioning,
};
use holdfast_s3_engine::settings::{
    Acl, ChangeSetting, Configuration, ConfigurationKind, GetConfiguration, PutConfiguration, Setting,
};
use holdfast_s3_engine::{Action, Code, Result};
use holdfast_service_names::s3::REGION;

use crate::acls::OWNERSHIPS;
use crate::request::Request;
use crate::response::{Answer, Response};
use crate::tags;
use crate::text::{self, iso_time};
use crate::xml::one_of;

impl Request<'_> {
    pub async fn get_bucket(&self, action: Action) -> Result<Bucket> {
        self.ask(GetBucket::for_action(self.bucket(), action)).await
    }

    pub async fn change_setting(&self, setting: Setting) -> Answer {
        self.require_format_2()?;
        self.change(ChangeSetting { bucket: self.bucket(), setting }).await?;
        Ok(Response::ok())
    }

    pub async fn configuration(&self, kind: ConfigurationKind) -> Result<Option<Configuration>> {
        self.ask(GetConfiguration { bucket: self.bucket(), kind }).await
    }

    /// `None` deletes it.
    pub async fn configure(&self, kind: ConfigurationKind, configuration: Option<Configuration>) -> Answer {
        let response = if configuration.is_some() { Response::ok() } else { Response::no_content() };
        self.change(PutConfiguration { bucket: self.bucket(), kind, configuration }).await?;
        Ok(response)
    }
}

pub async fn list(request: &mut Request<'_>) -> Answer {
    let limit = request
        .parsed_parameter("max-buckets", text::number::<std::num::NonZeroU16>)?
        .map(|limit| usize::from(limit.get()));
    let [prefix, after] =
        ["prefix", "continuation-token"].map(|name| request.parameter(name).unwrap_or_default().to_owned());
    let mut buckets = request.ask(ListBuckets { prefix, after, limit: limit.map(|limit| limit + 1) }).await?;
    buckets.retain(|_| request.parameter("bucket-region").is_none_or(|region| region == REGION));
    let is_truncated = limit.is_some_and(|limit| buckets.len() > limit);
    buckets.truncate(limit.unwrap_or(usize::MAX));
    Ok(Response::xml("ListAllMyBucketsResult", |xml| {
        xml.owner("Owner").nested("Buckets", |xml| {
            for (name, bucket) in &buckets {
                xml.nested("Bucket", |xml| _ = xml.text("Name", name).text("CreationDate", iso_time(bucket.created)));
            }
        });
        xml.maybe("ContinuationToken", buckets.last().filter(|_| is_truncated).map(|(name, _)| name));
        xml.maybe("Prefix", request.parameter("prefix"));
    }))
}

/// A store is in every region that a client names.
pub async fn create(request: &mut Request<'_>) -> Answer {
    let has_lock = request.flag("x-amz-bucket-object-lock-enabled")?;
    let ownership = request.parsed_header("x-amz-object-ownership", one_of(&OWNERSHIPS))?;
    let mut settings = Vec::from_iter(ownership.map(|ownership| Setting::Ownership(Some(ownership))));
    let acl = request.acl_in_headers()?;
    settings.extend(acl.map(Setting::Acl));
    let expected = request.expected()?;
    let configuration = request.optional_xml(&expected).await?.unwrap_or_default();
    let tags =
        tags::in_elements(configuration.only(&["LocationConstraint", "Tags"])?.child("Tags")?, tags::OF_BUCKET_MAX)?;
    if acl.is_some_and(|acl| acl != Acl::Private) || !tags.is_empty() {
        request.require_format_2()?;
    }
    request.change(CreateBucket { name: request.bucket(), has_lock, settings, tags }).await?;
    Ok(Response::ok().header("location", format!("/{}", request.name.bucket)))
}

pub async fn delete(request: &mut Request<'_>) -> Answer {
    request.change(DeleteBucket { name: request.bucket() }).await?;
    Ok(Response::no_content())
}

pub async fn head(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::ListBucket).await?;
    Ok(Response::ok().header("x-amz-bucket-region", REGION))
}

pub async fn location(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::GetBucketLocation).await?;
    Ok(Response::xml("LocationConstraint", |xml| xml.content(REGION)))
}

pub async fn get_versioning(request: &mut Request<'_>) -> Answer {
    let status = match request.get_bucket(Action::GetBucketVersioning).await?.versioning {
        Versioning::Never => None,
        Versioning::Enabled => Some("Enabled"),
        Versioning::Suspended => Some("Suspended"),
    };
    Ok(Response::xml("VersioningConfiguration", |xml| _ = xml.maybe("Status", status)))
}

pub async fn put_versioning(request: &mut Request<'_>) -> Answer {
    let configuration = request.xml().await?;
    let mfa = configuration.only(&["Status", "MfaDelete"])?.text_of("MfaDelete")?;
    Code::NotImplemented.unless(mfa.is_none_or(|mfa| mfa == "Disabled"), "MFA delete is not supported")?;
    let is_enabled = configuration.required("Status", one_of(&[("Enabled", true), ("Suspended", false)]))?;
    request.change(SetVersioning { bucket: request.bucket(), is_enabled }).await?;
    Ok(Response::ok())
}
