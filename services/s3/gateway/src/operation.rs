//! Which operation a request is, and which parameters and headers that has.

use holdfast_s3_engine::{Code, Error, Result};
use hyper::Method;

use crate::request::Request;
use crate::response::Answer;
use crate::{buckets, cors, deleting, lifecycle, listing, locks, reading, tags, uploads, writing};

/// Here and below, headers lack their `x-amz-`. A name that ends with a hyphen stands for all that begin like it.
const OF_ALL: &str = "date content-sha256 user-agent api-version request-payer";
/// Of every request that may have a body.
const OF_BODIES: &str = "decoded-content-length trailer sdk-checksum-algorithm checksum-crc32 checksum-crc32c \
                         checksum-crc64nvme checksum-sha1 checksum-sha256";
const OF_NEW_OBJECTS: &str = "meta- tagging acl storage-class server-side-encryption object-lock-mode \
                              object-lock-retain-until-date object-lock-legal-hold if-match if-none-match";
const OF_SOURCES: &str = "copy-source copy-source-if-match copy-source-if-none-match copy-source-if-modified-since \
                          copy-source-if-unmodified-since";
const DIRECTIVES: &str = "metadata-directive tagging-directive object-annotation-directive";
/// Those without `x-amz-` that a change must not ignore.
const STANDARD_HEADERS: [&str; 5] =
    ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "content-range"];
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
    GetBucketAcl: GET Bucket "acl" [] [] => buckets::get_acl,
    PutBucketAcl: PUT Bucket "acl" [] ["acl"] => buckets::put_acl,
    GetBucketPolicy: GET Bucket "policy" [] [] => buckets::get_policy,
    GetBucketPolicyStatus: GET Bucket "policyStatus" [] [] => buckets::get_policy_status,
    GetBucketEncryption: GET Bucket "encryption" [] [] => buckets::get_encryption,
    GetBucketCors: GET Bucket "cors" [] [] => cors::get,
    PutBucketCors: PUT Bucket "cors" [] [] => cors::put,
    DeleteBucketCors: DELETE Bucket "cors" [] [] => cors::delete,
    GetBucketLifecycleConfiguration: GET Bucket "lifecycle" [] [] => lifecycle::get,
    PutBucketLifecycleConfiguration: PUT Bucket "lifecycle" [] [] => lifecycle::put,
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
    CreateBucket: PUT Bucket "" [] ["acl object-ownership bucket-object-lock-enabled"] => buckets::create,
    DeleteBucket: DELETE Bucket "" [] [] => buckets::delete,

    GetObjectAcl: GET Object "acl" ["versionId"] [] => buckets::get_acl,
    PutObjectAcl: PUT Object "acl" ["versionId"] ["acl"] => buckets::put_acl,
    GetObjectTagging: GET Object "tagging" ["versionId"] [] => tags::get_of_object,
    PutObjectTagging: PUT Object "tagging" ["versionId"] [] => tags::put_of_object,
    DeleteObjectTagging: DELETE Object "tagging" ["versionId"] [] => tags::delete_of_object,
    GetObjectRetention: GET Object "retention" ["versionId"] [] => locks::get_retention,
    PutObjectRetention: PUT Object "retention" ["versionId"] ["bypass-governance-retention"] => locks::put_retention,
    GetObjectLegalHold: GET Object "legal-hold" ["versionId"] [] => locks::get_legal_hold,
    PutObjectLegalHold: PUT Object "legal-hold" ["versionId"] [] => locks::put_legal_hold,
    GetObjectAttributes: GET Object "attributes" ["versionId"] ["object-attributes max-parts part-number-marker"] => reading::attributes,
    CreateMultipartUpload: POST Object "uploads" [] [OF_NEW_OBJECTS, "checksum-algorithm checksum-type"] => uploads::create,
    UploadPart: PUT Object "uploadId" ["partNumber"] [] => writing::put_part,
    UploadPartCopy: PUT Copy "uploadId" ["partNumber"] [OF_SOURCES, "copy-source-range"] => writing::copy_part,
    CompleteMultipartUpload: POST Object "uploadId" [] ["if-match if-none-match checksum-type mp-object-size"] => uploads::complete,
    AbortMultipartUpload: DELETE Object "uploadId" [] [] => uploads::abort,
    ListParts: GET Object "uploadId" ["max-parts part-number-marker encoding-type"] [] => uploads::list_parts,
    GetObject: GET Object "" [OVERRIDES, "versionId partNumber"] ["checksum-mode te"] => reading::get,
    HeadObject: HEAD Object "" [OVERRIDES, "versionId partNumber"] ["checksum-mode"] => reading::get,
    PutObject: PUT Object "" [] [OF_NEW_OBJECTS] => writing::put,
    CopyObject: PUT Copy "" [] [OF_NEW_OBJECTS, OF_SOURCES, DIRECTIVES, "checksum-algorithm"] => writing::copy,
    DeleteObject: DELETE Object "" ["versionId"] ["bypass-governance-retention if-match if-match-size if-match-last-modified-time"] => deleting::delete,
}

impl Operation {
    /// # Errors
    /// The request has anything that would be ignored.
    pub fn of(request: &Request<'_>) -> Result<Operation> {
        let target = match (request.name.bucket.is_empty(), request.name.key.is_empty()) {
            (true, _) => Target::Store,
            (_, true) => Target::Bucket,
            _ if request.headers.contains_key("x-amz-copy-source") => Target::Copy,
            _ => Target::Object,
        };
        let is_selected = |form: &Form| form.selector.is_empty() || request.parameter(form.selector).is_some();
        let form =
            FORMS.iter().find(|form| form.method == request.method && form.target == target && is_selected(form));
        let form = form.ok_or_else(|| {
            Code::NotImplemented.with(format!("{} is not supported for this resource", request.method))
        })?;
        let is_read = matches!(request.method, Method::GET | Method::HEAD);
        for (name, value) in &request.query {
            // Links to objects get parameters against caches. A subresource has no value.
            let is_harmless = name == "x-id"
                || matches!(form.operation, Operation::GetObject | Operation::HeadObject) && !value.is_empty();
            if name != form.selector && !is_harmless && !is_listed(form.parameters, name) {
                // It selects an operation, so the form that was found is not what the client means.
                let is_subresource = value.is_empty() && form.selector.is_empty();
                let of_subresource =
                    || Code::NotImplemented.with(format!("{} ?{name:.80} is not supported", form.method));
                return Err(if is_subresource { of_subresource() } else { unsupported(form, "parameter", name) });
            }
        }
        for name in request.headers.keys().map(|name| name.as_str()) {
            let judged = name.strip_prefix("x-amz-").or((!is_read && STANDARD_HEADERS.contains(&name)).then_some(name));
            let lists = [OF_ALL, if is_read { "" } else { OF_BODIES }];
            // `x-amz-if-match` is another header than `if-match`.
            let is_known = |short: &str| {
                (short == name || !STANDARD_HEADERS.contains(&short))
                    && (is_listed(&lists, short) || is_listed(form.headers, short))
            };
            if !judged.is_none_or(is_known) {
                return Err(unsupported(form, "header", name));
            }
        }
        Ok(form.operation)
    }
}

fn is_listed(lists: &[&str], name: &str) -> bool {
    let mut known = lists.iter().flat_map(|list| list.split_whitespace());
    known.any(|known| known == name || known.ends_with('-') && name.starts_with(known))
}

fn unsupported(form: &Form, kind: &str, name: &str) -> Error {
    Code::NotImplemented.with(format!("the {kind} {name:.80} is not supported with {}", form.operation.name()))
}
