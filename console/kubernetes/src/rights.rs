//! [`Right`]: what the API server is asked before something is shown or done.

use holdfast_console_server::Kind;
use holdfast_crds::ClusterRef;
use holdfast_crds::names::GROUP;
use k8s_openapi::api::authentication::v1::UserInfo;
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use kube::api::PostParams;
use kube::{Api, Client};

/// A group of the API, and a resource in it.
pub type Resource = (&'static str, &'static str);

pub const CLAIMS: Resource = ("", "persistentvolumeclaims");
pub const SNAPSHOTS: Resource = ("snapshot.storage.k8s.io", "volumesnapshots");
pub const VOLUMES: Resource = (GROUP, "volumes");
pub const BACKUPS: Resource = (GROUP, "volumebackups");
pub const MIRRORS: Resource = (GROUP, "volumemirrors");
pub const BUCKETS: Resource = (GROUP, "bucketclaims");
pub const NODES: Resource = (GROUP, "storagenodes");
const CLUSTERS: Resource = (GROUP, "storageclusters");

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Right {
    verb: &'static str,
    resource: Resource,
    /// `None`: in all.
    namespace: Option<String>,
    name: Option<String>,
}

impl Right {
    pub fn to_list(resource: Resource, namespace: Option<&str>) -> Right {
        Right { verb: "list", resource, namespace: namespace.map(str::to_owned), name: None }
    }

    /// `namespace`: that of the claim or the backup.
    pub fn to(kind: Kind, namespace: Option<&str>, cluster: &ClusterRef) -> Right {
        let right = |verb, resource| Right { verb, ..Right::to_list(resource, namespace) };
        match kind {
            Kind::Create | Kind::Clone | Kind::Restore => right("create", CLAIMS),
            Kind::Grow | Kind::Class => right("patch", CLAIMS),
            Kind::Delete => right("delete", CLAIMS),
            Kind::Snapshot => right("create", SNAPSHOTS),
            Kind::DeleteSnapshot => right("delete", SNAPSHOTS),
            Kind::BackUp => right("create", BACKUPS),
            Kind::Replicas | Kind::Limits => Right { namespace: None, ..right("patch", VOLUMES) },
            // These have no object. The verb allows nothing else, whereas `patch` would allow to choose the image.
            Kind::ReplaceDisk | Kind::Drain | Kind::CancelDrain => {
                let (namespace, name) = (Some(cluster.namespace.clone()), Some(cluster.name.clone()));
                Right { verb: "maintain", resource: CLUSTERS, namespace, name }
            }
        }
    }

    pub async fn is_granted(&self, client: Client, user: &UserInfo) -> Result<bool, kube::Error> {
        let attributes = ResourceAttributes {
            verb: Some(self.verb.to_owned()),
            group: Some(self.resource.0.to_owned()),
            resource: Some(self.resource.1.to_owned()),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            ..ResourceAttributes::default()
        };
        let UserInfo { username, groups, uid, extra } = user.clone();
        let spec = SubjectAccessReviewSpec {
            user: username,
            groups,
            uid,
            extra,
            resource_attributes: Some(attributes),
            ..Default::default()
        };
        let review = SubjectAccessReview { spec, ..SubjectAccessReview::default() };
        let review = Api::all(client).create(&PostParams::default(), &review).await?;
        Ok(review.status.is_some_and(|status| status.allowed))
    }
}

impl std::fmt::Display for Right {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.verb, self.resource.1)?;
        self.namespace.iter().try_for_each(|namespace| write!(f, " in the namespace {namespace}"))
    }
}
