//! Answers the questions for features that no bucket has, as Amazon S3 does for a bucket that does not use them.

use holdfast_s3_engine::{Action, Code};

use crate::request::Request;
use crate::response::{Answer, Response};

pub async fn acceleration(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::GetBucketLocation).await?;
    Ok(Response::xml("AccelerateConfiguration", |_| {}))
}

pub async fn logging(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::GetBucketLocation).await?;
    Ok(Response::xml("BucketLoggingStatus", |_| {}))
}

pub async fn notifications(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::GetBucketLocation).await?;
    Ok(Response::xml("NotificationConfiguration", |_| {}))
}

pub async fn payment(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::GetBucketLocation).await?;
    Ok(Response::xml("RequestPaymentConfiguration", |xml| _ = xml.text("Payer", "BucketOwner")))
}

pub async fn replication(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::GetBucketLocation).await?;
    Err(Code::ReplicationConfigurationNotFoundError.with("no bucket has replication: mirror the store").into())
}

pub async fn website(request: &mut Request<'_>) -> Answer {
    request.get_bucket(Action::GetBucketLocation).await?;
    Err(Code::NoSuchWebsiteConfiguration.with("no bucket is a website").into())
}
