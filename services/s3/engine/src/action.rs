//! [`Action`]: what a request does, by the names that policies have for it.

use serde::{Deserialize, Serialize};

use crate::stored::{Access, PublicAccess};

#[derive(PartialEq, Eq)]
enum Target {
    Bucket,
    Object,
}

/// Servers send the position of a variant, so a new one goes to the end.
macro_rules! actions {
    ($($action:ident on $target:ident: $access:ident, $public:expr;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Action {
            $($action,)*
        }

        impl Action {
            pub const ALL: &[Action] = &[$(Action::$action,)*];

            pub fn name(self) -> &'static str {
                // Policies have one name for beginning and for ending a legal hold.
                match if self == Action::EndLegalHold { Action::PutObjectLegalHold } else { self } {
                    $(Action::$action => concat!("s3:", stringify!($action)),)*
                }
            }

            /// What a key needs for it without a policy.
            pub fn access(self) -> Access {
                match self {
                    $(Action::$action => Access::$access,)*
                }
            }

            /// What a bucket has to allow before everybody can get it. `None`: it is never public.
            pub fn public_access(self) -> Option<PublicAccess> {
                match self {
                    $(Action::$action => $public,)*
                }
            }

            pub(crate) fn concerns_object(self) -> bool {
                match self {
                    $(Action::$action => Target::$target == Target::Object,)*
                }
            }
        }
    };
}

actions! {
    GetObject on Object: Read, Some(PublicAccess::Get);
    GetObjectVersion on Object: Read, Some(PublicAccess::List);
    GetObjectAttributes on Object: Read, Some(PublicAccess::List);
    GetObjectVersionAttributes on Object: Read, Some(PublicAccess::List);
    GetObjectAcl on Object: Read, Some(PublicAccess::List);
    GetObjectVersionAcl on Object: Read, Some(PublicAccess::List);
    GetObjectTagging on Object: Read, Some(PublicAccess::List);
    GetObjectVersionTagging on Object: Read, Some(PublicAccess::List);
    GetObjectRetention on Object: Read, Some(PublicAccess::List);
    GetObjectLegalHold on Object: Read, Some(PublicAccess::List);
    ListMultipartUploadParts on Object: Read, Some(PublicAccess::List);
    PutObject on Object: Write, Some(PublicAccess::Write);
    AbortMultipartUpload on Object: Write, Some(PublicAccess::Write);
    DeleteObject on Object: Write, Some(PublicAccess::Write);
    PutObjectAcl on Object: Write, Some(PublicAccess::Write);
    PutObjectVersionAcl on Object: Write, Some(PublicAccess::Write);
    PutObjectTagging on Object: Write, Some(PublicAccess::Write);
    PutObjectVersionTagging on Object: Write, Some(PublicAccess::Write);
    DeleteObjectTagging on Object: Write, Some(PublicAccess::Write);
    DeleteObjectVersionTagging on Object: Write, Some(PublicAccess::Write);
    PutObjectRetention on Object: Write, None;
    PutObjectLegalHold on Object: Write, None;
    EndLegalHold on Object: Owner, None;
    DeleteObjectVersion on Object: Owner, None;
    BypassGovernanceRetention on Object: Owner, None;
    GetBucketLocation on Bucket: Read, Some(PublicAccess::Get);
    ListBucket on Bucket: Read, Some(PublicAccess::List);
    ListBucketVersions on Bucket: Read, Some(PublicAccess::List);
    ListBucketMultipartUploads on Bucket: Read, Some(PublicAccess::List);
    GetBucketAcl on Bucket: Read, Some(PublicAccess::List);
    GetBucketCORS on Bucket: Read, Some(PublicAccess::List);
    GetBucketObjectLockConfiguration on Bucket: Read, Some(PublicAccess::List);
    GetBucketOwnershipControls on Bucket: Read, Some(PublicAccess::List);
    GetBucketPolicyStatus on Bucket: Read, Some(PublicAccess::List);
    GetBucketPublicAccessBlock on Bucket: Read, Some(PublicAccess::List);
    GetBucketTagging on Bucket: Read, Some(PublicAccess::List);
    GetBucketVersioning on Bucket: Read, Some(PublicAccess::List);
    GetEncryptionConfiguration on Bucket: Read, Some(PublicAccess::List);
    GetLifecycleConfiguration on Bucket: Read, Some(PublicAccess::List);
    GetBucketPolicy on Bucket: Read, None;
    PutBucketAcl on Bucket: Owner, None;
    PutBucketCORS on Bucket: Owner, None;
    PutBucketObjectLockConfiguration on Bucket: Owner, None;
    PutBucketOwnershipControls on Bucket: Owner, None;
    PutBucketPolicy on Bucket: Owner, None;
    PutBucketPublicAccessBlock on Bucket: Owner, None;
    PutBucketTagging on Bucket: Owner, None;
    PutBucketVersioning on Bucket: Owner, None;
    PutEncryptionConfiguration on Bucket: Owner, None;
    PutLifecycleConfiguration on Bucket: Owner, None;
    DeleteBucketPolicy on Bucket: Owner, None;
    DeleteBucket on Bucket: Owner, None;
}

impl Action {
    /// These have another name if the request names a version.
    const WITH_VERSIONS: [(Action, Action); 8] = [
        (Action::GetObject, Action::GetObjectVersion),
        (Action::GetObjectAttributes, Action::GetObjectVersionAttributes),
        (Action::GetObjectAcl, Action::GetObjectVersionAcl),
        (Action::GetObjectTagging, Action::GetObjectVersionTagging),
        (Action::PutObjectAcl, Action::PutObjectVersionAcl),
        (Action::PutObjectTagging, Action::PutObjectVersionTagging),
        (Action::DeleteObjectTagging, Action::DeleteObjectVersionTagging),
        (Action::DeleteObject, Action::DeleteObjectVersion),
    ];

    pub(crate) fn with_version(self, names_version: bool) -> Action {
        let pair = Action::WITH_VERSIONS.into_iter().find(|(plain, _)| names_version && *plain == self);
        pair.map_or(self, |(_, versioned)| versioned)
    }

    /// `None`: this action is not about a version.
    pub(crate) fn without_version(self) -> Option<Action> {
        Action::WITH_VERSIONS.into_iter().find(|(_, versioned)| *versioned == self).map(|(plain, _)| plain)
    }
}
