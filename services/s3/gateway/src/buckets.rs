//! The operations on buckets themselves.

use holdfast_s3_engine::access::Access;
use holdfast_s3_engine::buckets::{
    Bucket, Configuration, ConfigurationKind, CreateBucket, DeleteBucket, GetBucket, GetConfiguration, ListBuckets,
    PutConfiguration, SetVersioning, Versioning,
};
use holdfast_s3_engine::{Code, Result};
use holdfast_service_names::s3::REGION;

use crate::attributes::PRIVATE_ACLS;
use crate::request::Request;
use crate::response::{Answer, Response};
use crate::text::{self, iso_time};
use crate::xml::{Writer, one_of};

const GRANTEE: &str = r#"Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="CanonicalUser""#;

impl Request<'_> {
    pub async fn get_bucket(&self, access: Access) -> Result<Bucket> {
        self.ask(GetBucket { name: self.bucket(), access }).await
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
    request.accept_only("x-amz-acl", &PRIVATE_ACLS)?;
    request.accept_only("x-amz-object-ownership", &["BucketOwnerEnforced"])?;
    let (has_lock, expected) = (request.flag("x-amz-bucket-object-lock-enabled")?, request.expected()?);
    if let Some(configuration) = request.optional_xml(&expected).await? {
        configuration.only(&["LocationConstraint"])?;
    }
    request.change(CreateBucket { name: request.bucket(), has_lock }).await?;
    Ok(Response::ok().header("location", format!("/{}", request.name.bucket)))
}

pub async fn delete(request: &mut Request<'_>) -> Answer {
    request.change(DeleteBucket { name: request.bucket() }).await?;
    Ok(Response::no_content())
}

pub async fn head(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Access::Read).await?;
    Ok(Response::ok().header("x-amz-bucket-region", REGION))
}

pub async fn location(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Access::Read).await?;
    Ok(Response::xml("LocationConstraint", |xml| xml.content(REGION)))
}

pub async fn get_versioning(request: &mut Request<'_>) -> Answer {
    let status = match request.get_bucket(Access::Read).await?.versioning {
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

/// Of a bucket or an object. Rights are those of access keys, so it shows only the owner.
pub async fn get_acl(request: &mut Request<'_>) -> Answer {
    check_target(request, Access::Read).await?;
    Ok(Response::xml("AccessControlPolicy", |xml| {
        xml.owner("Owner").nested("AccessControlList", |xml| {
            xml.nested("Grant", |xml| _ = xml.nested(GRANTEE, Writer::owner_fields).text("Permission", "FULL_CONTROL"));
        });
    }))
}

pub async fn put_acl(request: &mut Request<'_>) -> Answer {
    request.accept_only("x-amz-acl", &PRIVATE_ACLS)?;
    let expected = request.expected()?;
    let is_canned = request.optional_xml(&expected).await?.is_none() && request.headers.contains_key("x-amz-acl");
    Code::NotImplemented
        .unless(is_canned, "ACLs are not supported: give access keys their rights, or make the bucket public")?;
    let is_private = !check_target(request, Access::Write).await?.is_public;
    Code::NotImplemented.unless(is_private, "the bucket is public, and only an administrator changes that")?;
    Ok(Response::ok())
}

pub async fn get_policy(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Access::Read).await?;
    Err(Code::NoSuchBucketPolicy.with("no bucket has a policy: rights are those of access keys").into())
}

pub async fn get_policy_status(request: &mut Request<'_>) -> Answer {
    let is_public = request.get_bucket(Access::Read).await?.is_public;
    Ok(Response::xml("PolicyStatus", |xml| _ = xml.text("IsPublic", is_public)))
}

pub async fn get_encryption(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Access::Read).await?;
    let missing = || Code::ServerSideEncryptionConfigurationNotFoundError.with("the store is not encrypted");
    let algorithm = request.encryption().ok_or_else(missing)?;
    Ok(Response::xml("ServerSideEncryptionConfiguration", |xml| {
        xml.nested("Rule", |xml| {
            _ = xml.nested("ApplyServerSideEncryptionByDefault", |xml| _ = xml.text("SSEAlgorithm", algorithm))
        });
    }))
}

async fn check_target(request: &Request<'_>, access: Access) -> std::result::Result<Bucket, crate::response::Refusal> {
    let bucket = request.get_bucket(access).await?;
    if !request.name.key.is_empty() {
        request.find_object().await?;
    }
    Ok(bucket)
}
