//! BucketClaim: a bucket for a namespace, and the Secrets to use it.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::DataPolicy;

/// A bucket in an S3Store, and the Secret `NAME-s3` with all that a client needs to use it.
#[derive(CustomResource, Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "holdfast.dev",
    version = "v1alpha1",
    kind = "BucketClaim",
    namespaced,
    category = "holdfast",
    status = "BucketClaimStatus",
    derive = "PartialEq",
    doc = "A bucket in an S3Store, and the Secret NAME-s3 with all that a client needs to use it.",
    printcolumn(name = "Store", type_ = "string", json_path = ".spec.store"),
    printcolumn(name = "Bucket", type_ = "string", json_path = ".status.bucketName"),
    printcolumn(name = "Used", type_ = "string", json_path = ".status.used"),
    printcolumn(name = "Quota", type_ = "string", json_path = ".spec.quota"),
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Reason", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Message", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 63").message("the name of a claim has at most 63 characters, because it is the value of a label"),
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.bucketName) == has(oldSelf.bucketName)").message("the name of a bucket cannot be changed"),
    validation = Rule::new("!self.objectLock || !has(self.versioning) || self.versioning").message("Object Lock needs versioning"),
)]
pub struct BucketClaimSpec {
    /// Name of the S3Store; immutable.
    #[serde(default = "default_store")]
    #[schemars(length(min = 1, max = 40))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("a bucket cannot move to another store"))]
    pub store: String,
    /// Name of the bucket, which no other namespace of the store has; immutable. Default: the namespace, the name of this claim
    /// and a suffix, so that a new claim of the same name has the same bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 3, max = 63), regex(pattern = r"^[a-z0-9][-.a-z0-9]*[a-z0-9]$"))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the name of a bucket cannot be changed"))]
    pub bucket_name: Option<String>,
    /// Limit of the size of its objects, with older versions and parts. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('1')) >= 0").message("a quota is at least one byte; remove it to have none"))]
    pub quota: Option<Quantity>,
    /// Limit of the number of its objects, with older versions. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_objects: Option<i64>,
    /// Whether it keeps older versions. Default: as its clients set it, which is off at first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub versioning: Option<bool>,
    /// Lets clients lock versions against deletion. It enables versioning, and cannot be undone.
    #[serde(default)]
    #[x_kube(validation = Rule::new("self || !oldSelf").message("Object Lock cannot be undone"))]
    pub object_lock: bool,
    /// Whether anybody who reaches the store may read objects by their keys. Listing still needs a key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public_read: bool,
    /// What its clients may give to everybody, with ACLs or a policy. `Get`: reading objects by their keys. `List`: also listing.
    /// `Write`: also writing and deleting. The S3Store has to allow as much. Default: `None`, or with `publicRead`, `Get`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = crate::schema::keep_description)]
    pub allow_public: Option<PublicAccess>,
    /// Access keys, each in the Secret `NAME-s3-KEY`. To rotate one, add another and then remove it. Default: one with the
    /// access `Owner`, in the Secret `NAME-s3`, which the key `default` has too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub keys: Vec<BucketKey>,
    /// What deleting this object does to the bucket. `Retain`: it stays, and only a claim of this namespace can take it again.
    /// `Delete`: it is deleted with its objects. Keys, public access and expiry end in both cases.
    #[serde(default)]
    pub deletion_policy: DataPolicy,
}

/// An access key for the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BucketKey {
    /// Ends the name of its Secret.
    #[schemars(length(max = 63), regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,
    /// `Read`: read and list. `Write`: also write and delete. `Owner`: also configure the bucket, delete older versions, and
    /// bypass locks of the mode governance.
    #[serde(default)]
    pub access: BucketAccess,
    /// Further BucketClaims of this namespace and store, to whose buckets it has the same access.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), inner(length(min = 1, max = 63)))]
    pub other_claims: Vec<String>,
    /// A Secret of this namespace with the `AWS_ACCESS_KEY_ID` and the `AWS_SECRET_ACCESS_KEY` that it is to have. Default: it
    /// gets random ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub from_secret: Option<String>,
}

/// What may be given to everybody.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PublicAccess {
    /// Nothing.
    None,
    /// Reading objects by their keys.
    Get,
    /// Also listing them.
    List,
    /// Also writing and deleting them.
    Write,
}

/// What a key may do in its bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BucketAccess {
    /// Read and list objects.
    Read,
    /// Also write and delete them.
    #[default]
    Write,
    /// Also configure the bucket, and destroy versions.
    Owner,
}

/// Observed state of the claim.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct BucketClaimStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Name of its bucket, once it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket_name: Option<String>,
    /// The URL for clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Size of its objects, with older versions and parts, rounded up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<Quantity>,
    /// Names of the Secrets for its clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// Ready, Reconciling, Stalled and DeletionBlocked; each message states the cause and what to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

fn default_store() -> String {
    "default".to_owned()
}
