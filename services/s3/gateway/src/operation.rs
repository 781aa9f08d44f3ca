//! Which operation a request is, and which parameters and headers that has.

use holdfast_s3_engine::{Code, Result};
use hyper::Method;

use crate::request::Request;
use crate::response::Answer;
use crate::vetting::{OF_ACLS, OF_ENCRYPTION, OF_NEW_OBJECTS};
use crate::{
    absent, acls, buckets, cors, deleting, encryption, forms, lifecycle, listing, locks, policies, reading, tags,
    uploads, writing,
};

/// Here and below, headers lack their `x-amz-`.
const OF_SOURCES: &str = "copy-source copy-source-if-match copy-source-if-none-match copy-source-if-modified-since \
                          copy-source-if-unmodified-since copy-source-server-side-encryption-customer-";
const DIRECTIVES: &str = "metadata-directive tagging-directive";
const LISTING: &str = "prefix delimiter encoding-type";
const OVERRIDES: &str = "response-content-type response-content-language response-expires response-cache-control \
                         response-content-disposition response-content-encoding";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Store,
    Bucket,
    Object,
    /// An object, with `x-amz-copy-source`.
    Copy,
}

struct Form {
    operation: Operation,
    method: Method,
    target: Target,
    /// The parameter that selects it; empty: none.
    selector: &'static str,
    parameters: &'static [&'static str],
    headers: &'static [&'static str],
}

/// The first form that fits is taken.
macro_rules! operations {
    ($($operation:ident: $method:ident $target:ident $selector:literal $parameters:tt $headers:tt => $run:path,)*) => {
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub enum Operation {
            $($operation,)*
        }

        static FORMS: &[Form] = &[$(Form {
            operation: Operation::$operation,
            method: Method::$method,
            target: Target::$target,
            selector: $selector,
            parameters: &$parameters,
            headers: &$headers,
        },)*];

        impl Operation {
            pub fn name(self) -> &'static str {
                match self {
                    $(Operation::$operation => stringify!($operation),)*
                }
            }

            pub async fn run(self, request: &mut Request<'_>) -> Answer {
                match self {
                    $(Operation::$operation => Box::pin($run(request)).await,)*
                }
            }
        }
    };
}

operations! {
    ListBuckets: GET Store "" ["max-buckets continuation-token prefix bucket-region"] [] => buckets::list,

    GetBucketLocation: GET Bucket "location" [] [] => buckets::location,
    GetBucketVersioning: GET Bucket "versioning" [] [] => buckets::get_versioning,
    PutBucketVersioning: PUT Bucket "versioning" [] [] => buckets::put_versioning,
    GetBucketAcl: GET Bucket "acl" [] [] => acls::get_of_bucket,
    PutBucketAcl: PUT Bucket "acl" [] [OF_ACLS] => acls::put_of_bucket,
    GetBucketOwnershipControls: GET Bucket "ownershipControls" [] [] => acls::get_ownership,
    PutBucketOwnershipControls: PUT Bucket "ownershipControls" [] [] => acls::put_ownership,
    DeleteBucketOwnershipControls: DELETE Bucket "ownershipControls" [] [] => acls::delete_ownership,
    GetBucketPolicy: GET Bucket "policy" [] [] => policies::get,
    PutBucketPolicy: PUT Bucket "policy" [] ["confirm-remove-self-bucket-access"] => policies::put,
    DeleteBucketPolicy: DELETE Bucket "policy" [] [] => policies::delete,
    GetBucketPolicyStatus: GET Bucket "policyStatus" [] [] => policies::get_status,
    GetPublicAccessBlock: GET Bucket "publicAccessBlock" [] [] => policies::get_block,
    PutPublicAccessBlock: PUT Bucket "publicAccessBlock" [] [] => policies::put_block,
    DeletePublicAccessBlock: DELETE Bucket "publicAccessBlock" [] [] => policies::delete_block,
    GetBucketEncryption: GET Bucket "encryption" [] [] => encryption::get,
    PutBucketEncryption: PUT Bucket "encryption" [] [] => encryption::put,
    DeleteBucketEncryption: DELETE Bucket "encryption" [] [] => encryption::delete,
    GetBucketAccelerateConfiguration: GET Bucket "accelerate" [] [] => absent::acceleration,
    GetBucketLogging: GET Bucket "logging" [] [] => absent::logging,
    GetBucketNotificationConfiguration: GET Bucket "notification" [] [] => absent::notifications,
    GetBucketReplication: GET Bucket "replication" [] [] => absent::replication,
    GetBucketRequestPayment: GET Bucket "requestPayment" [] [] => absent::payment,
    GetBucketWebsite: GET Bucket "website" [] [] => absent::website,
    GetBucketCors: GET Bucket "cors" [] [] => cors::get,
    PutBucketCors: PUT Bucket "cors" [] [] => cors::put,
    DeleteBucketCors: DELETE Bucket "cors" [] [] => cors::delete,
    GetBucketLifecycleConfiguration: GET Bucket "lifecycle" [] [] => lifecycle::get,
    PutBucketLifecycleConfiguration: PUT Bucket "lifecycle" [] ["transition-default-minimum-object-size"] => lifecycle::put,
    DeleteBucketLifecycle: DELETE Bucket "lifecycle" [] [] => lifecycle::delete,
    GetBucketTagging: GET Bucket "tagging" [] [] => tags::get_of_bucket,
    PutBucketTagging: PUT Bucket "tagging" [] [] => tags::put_of_bucket,
    DeleteBucketTagging: DELETE Bucket "tagging" [] [] => tags::delete_of_bucket,
    GetObjectLockConfiguration: GET Bucket "object-lock" [] [] => locks::get_configuration,
    PutObjectLockConfiguration: PUT Bucket "object-lock" [] [] => locks::put_configuration,
    DeleteObjects: POST Bucket "delete" [] ["bypass-governance-retention"] => deleting::delete_many,
    ListObjectVersions: GET Bucket "versions" [LISTING, "max-keys key-marker version-id-marker"] [] => listing::versions,
    ListMultipartUploads: GET Bucket "uploads" [LISTING, "max-uploads key-marker upload-id-marker"] [] => listing::uploads,
    ListObjectsV2: GET Bucket "list-type" [LISTING, "max-keys continuation-token start-after fetch-owner"] [] => listing::objects_v2,
    ListObjects: GET Bucket "" [LISTING, "max-keys marker"] [] => listing::objects,
    HeadBucket: HEAD Bucket "" [] [] => buckets::head,
    CreateBucket: PUT Bucket "" [] [OF_ACLS, "object-ownership bucket-object-lock-enabled"] => buckets::create,
    DeleteBucket: DELETE Bucket "" [] [] => buckets::delete,
    PostObject: POST Bucket "" [] [] => forms::post,

    GetObjectAcl: GET Object "acl" ["versionId"] [] => acls::get_of_object,
    PutObjectAcl: PUT Object "acl" ["versionId"] [OF_ACLS] => acls::put_of_object,
    GetObjectTagging: GET Object "tagging" ["versionId"] [] => tags::get_of_object,
    PutObjectTagging: PUT Object "tagging" ["versionId"] [] => tags::put_of_object,
    DeleteObjectTagging: DELETE Object "tagging" ["versionId"] [] => tags::delete_of_object,
    GetObjectRetention: GET Object "retention" ["versionId"] [] => locks::get_retention,
    PutObjectRetention: PUT Object "retention" ["versionId"] ["bypass-governance-retention"] => locks::put_retention,
    GetObjectLegalHold: GET Object "legal-hold" ["versionId"] [] => locks::get_legal_hold,
    PutObjectLegalHold: PUT Object "legal-hold" ["versionId"] [] => locks::put_legal_hold,
    GetObjectAttributes: GET Object "attributes" ["versionId"] [OF_ENCRYPTION, "object-attributes max-parts part-number-marker"] => reading::attributes,
    CreateMultipartUpload: POST Object "uploads" [] [OF_NEW_OBJECTS, OF_ACLS, OF_ENCRYPTION, "checksum-algorithm checksum-type"] => uploads::create,
    UploadPart: PUT Object "uploadId" ["partNumber"] [OF_ENCRYPTION] => writing::put_part,
    UploadPartCopy: PUT Copy "uploadId" ["partNumber"] [OF_SOURCES, OF_ENCRYPTION, "copy-source-range"] => writing::copy_part,
    CompleteMultipartUpload: POST Object "uploadId" [] [OF_ENCRYPTION, "if-match if-none-match checksum-type mp-object-size"] => uploads::complete,
    AbortMultipartUpload: DELETE Object "uploadId" [] [] => uploads::abort,
    ListParts: GET Object "uploadId" ["max-parts part-number-marker encoding-type"] [] => uploads::list_parts,
    GetObject: GET Object "" [OVERRIDES, "versionId partNumber"] [OF_ENCRYPTION, "checksum-mode te"] => reading::get,
    HeadObject: HEAD Object "" [OVERRIDES, "versionId partNumber"] [OF_ENCRYPTION, "checksum-mode"] => reading::get,
    PutObject: PUT Object "" [] [OF_NEW_OBJECTS, OF_ACLS, OF_ENCRYPTION] => writing::put,
    CopyObject: PUT Copy "" [] [OF_NEW_OBJECTS, OF_ACLS, OF_ENCRYPTION, OF_SOURCES, DIRECTIVES, "checksum-algorithm"] => writing::copy,
    DeleteObject: DELETE Object "" ["versionId"] ["bypass-governance-retention if-match if-match-size if-match-last-modified-time"] => deleting::delete,
}

impl Operation {
    /// # Errors
    /// The request has anything that must not be ignored.
    pub fn of(request: &mut Request<'_>) -> Result<Operation> {
        let target = match (request.name.bucket.is_empty(), request.name.key.is_empty()) {
            (true, _) => Target::Store,
            (_, true) => Target::Bucket,
            _ if request.has_header("x-amz-copy-source") => Target::Copy,
            _ => Target::Object,
        };
        let is_selected = |form: &Form| form.selector.is_empty() || request.parameter(form.selector).is_some();
        let form =
            FORMS.iter().find(|form| form.method == request.method && form.target == target && is_selected(form));
        let form = form.ok_or_else(|| {
            Code::NotImplemented.with(format!("{} is not supported for this resource", request.method))
        })?;
        request.vet_parameters(form.operation.name(), form.selector, form.parameters)?;
        request.vet_headers(form.operation.name(), form.headers)?;
        Ok(form.operation)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_s3_signature::SIGNED_PARAMETERS;

    use super::*;

    /// `list-type` only chooses between two forms of one listing.
    #[test]
    fn signature_version_2_covers_every_selector() {
        for selector in FORMS.iter().map(|form| form.selector).filter(|selector| !["", "list-type"].contains(selector))
        {
            assert!(SIGNED_PARAMETERS.split_whitespace().any(|name| name == selector), "{selector}");
        }
    }
}
