//! The policy of a bucket, which the index parses and evaluates, and its public access block.

use holdfast_s3_engine::settings::{
    Configuration, ConfigurationKind, GetPolicyStatus, POLICY_BYTES_MAX, PublicAccessBlock, Setting,
};
use holdfast_s3_engine::{Action, Code};

use crate::request::Request;
use crate::response::{Answer, Response};
use crate::text;

const BLOCK_FIELDS: [&str; 4] = ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"];

pub async fn get(request: &mut Request<'_>) -> Answer {
    if request.get_bucket(Action::GetBucketPolicy).await?.extension.has_policy
        && let Some(Configuration::Policy(text)) = request.configuration(ConfigurationKind::Policy).await?
    {
        return Ok(Response::with_bytes(text.into()).header("content-type", "application/json"));
    }
    Err(Code::NoSuchBucketPolicy.with("the bucket has no policy").into())
}

pub async fn put(request: &mut Request<'_>) -> Answer {
    request.require_format_2()?;
    let locks_out = request.flag("x-amz-confirm-remove-self-bucket-access")?;
    Code::NotImplemented.unless(
        !locks_out,
        "x-amz-confirm-remove-self-bucket-access is not supported: an owner can always change the policy",
    )?;
    let expected = request.expected()?;
    let too_long = || Code::MalformedPolicy.with("a policy must not be longer than 20 KiB");
    let document = request.document(&expected, POLICY_BYTES_MAX as u64, too_long).await?;
    let text = String::from_utf8(document).map_err(|_| Code::MalformedPolicy.with("a policy must be in UTF-8"))?;
    Ok(request.configure(ConfigurationKind::Policy, Some(Configuration::Policy(text))).await?.status(204))
}

pub async fn delete(request: &mut Request<'_>) -> Answer {
    request.require_format_2()?;
    request.configure(ConfigurationKind::Policy, None).await
}

pub async fn get_status(request: &mut Request<'_>) -> Answer {
    let is_public = if request.site.has_format_2 {
        request.ask(GetPolicyStatus { bucket: request.bucket() }).await?
    } else {
        request.get_bucket(Action::GetBucketPolicyStatus).await?.is_public
    };
    Ok(Response::xml("PolicyStatus", |xml| _ = xml.text("IsPublic", is_public)))
}

pub async fn get_block(request: &mut Request<'_>) -> Answer {
    let missing = || Code::NoSuchPublicAccessBlockConfiguration.with("the bucket has no public access block");
    let block = request.get_bucket(Action::GetBucketPublicAccessBlock).await?.extension.block.ok_or_else(missing)?;
    let values = [block.blocks_acls, block.ignores_acls, block.blocks_policy, block.restricts_policy];
    Ok(Response::xml("PublicAccessBlockConfiguration", |xml| {
        for (name, value) in BLOCK_FIELDS.into_iter().zip(values) {
            xml.text(name, value);
        }
    }))
}

pub async fn put_block(request: &mut Request<'_>) -> Answer {
    let configuration = request.xml().await?;
    configuration.only(&BLOCK_FIELDS)?;
    let flag = |name| configuration.value(name, text::boolean).map(|value| value == Some(true));
    let block = PublicAccessBlock {
        blocks_acls: flag("BlockPublicAcls")?,
        ignores_acls: flag("IgnorePublicAcls")?,
        blocks_policy: flag("BlockPublicPolicy")?,
        restricts_policy: flag("RestrictPublicBuckets")?,
    };
    request.change_setting(Setting::Block(Some(block))).await
}

pub async fn delete_block(request: &mut Request<'_>) -> Answer {
    Ok(request.change_setting(Setting::Block(None)).await?.status(204))
}
