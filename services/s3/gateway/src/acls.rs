//! ACLs, and the ownership that turns them off. All objects have one owner, so only the grants to groups have a meaning.

use std::collections::BTreeSet;

use holdfast_s3_engine::objects::Change;
use holdfast_s3_engine::origin::Fact;
use holdfast_s3_engine::settings::{Acl, Ownership, Setting};
use holdfast_s3_engine::{Action, Code, Result};

use crate::request::Request;
use crate::response::{Answer, OWNER, Response};
use crate::xml::{Element, Writer, name_of, one_of};

pub const OWNERSHIPS: [(&str, Ownership); 3] = [
    ("BucketOwnerEnforced", Ownership::BucketOwnerEnforced),
    ("BucketOwnerPreferred", Ownership::BucketOwnerPreferred),
    ("ObjectWriter", Ownership::ObjectWriter),
];
const EVERYBODY: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const ALL_KEYS: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";
const GRANTEE: &str = r#"Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="#;
const FULL_CONTROL: &str = "FULL_CONTROL";

/// Each is a grantee with a permission.
type Grants = BTreeSet<(String, String)>;

impl Request<'_> {
    pub fn acl_in_headers(&mut self) -> Result<Option<Acl>> {
        let mut grants = Grants::new();
        for name in self.headers.keys().map(|name| name.as_str()) {
            let Some(permission) = name.strip_prefix("x-amz-grant-") else { continue };
            for grantee in self.header(name)?.unwrap_or_default().split(',') {
                let grantee = grantee.split_once('=').unwrap_or_default().1.trim().trim_matches('"');
                grants.insert((grantee.to_owned(), permission.to_ascii_uppercase().replace('-', "_")));
            }
        }
        let Some(name) = self.header("x-amz-acl")? else {
            return (!grants.is_empty()).then(|| self.acl_of_grants(grants)).transpose();
        };
        Code::InvalidRequest.unless(grants.is_empty(), "a request must not have both a canned ACL and grants")?;
        self.note_fact(Fact::Acl, Some(&name));
        if name == "bucket-owner-full-control" || name == "bucket-owner-read" {
            return Ok(Some(Acl::Private));
        }
        let unknown = || format!("the ACL {name:.40} is not supported, only {}", Acl::ALL.map(Acl::name).join(", "));
        Acl::named(&name).ok_or_else(|| Code::InvalidArgument.with(unknown())).map(Some)
    }

    async fn acl_in_headers_or_body(&mut self) -> Result<Acl> {
        let expected = self.expected()?;
        match (self.acl_in_headers()?, self.optional_xml(&expected).await?) {
            (Some(acl), None) => Ok(acl),
            (None, Some(policy)) => {
                let list = policy.only(&["Owner", "AccessControlList"])?.required_child("AccessControlList")?;
                self.acl_of_grants(list.only(&["Grant"])?.all("Grant").map(parse_grant).collect::<Result<_>>()?)
            }
            _ => Err(Code::InvalidRequest.with("the request must have an ACL either in its headers or in its body")),
        }
    }

    /// The owner keeps its rights, whether they are listed or not.
    fn acl_of_grants(&mut self, mut grants: Grants) -> Result<Acl> {
        grants.remove(&(OWNER.into(), FULL_CONTROL.into()));
        let grants: Vec<_> =
            grants.iter().map(|(grantee, permission)| (grantee.as_str(), permission.as_str())).collect();
        let message = "only the grants of a canned ACL are supported: give a key its access, or name it in a policy";
        let acl = Acl::ALL
            .into_iter()
            .find(|acl| grants == grants_of(*acl))
            .ok_or_else(|| Code::NotImplemented.with(message))?;
        self.note_fact(Fact::Acl, Some(acl.name()));
        Ok(acl)
    }
}

pub async fn get_of_bucket(request: &mut Request<'_>) -> Answer {
    Ok(document(request.get_bucket(Action::GetBucketAcl).await?.extension.acl))
}

pub async fn put_of_bucket(request: &mut Request<'_>) -> Answer {
    let acl = request.acl_in_headers_or_body().await?;
    // Programs make their bucket private at each start, which a key that only writes may do if it is so already.
    if acl == Acl::Private
        && let Ok(bucket) = request.get_bucket(Action::PutObjectAcl).await
        && bucket.extension.acl == Acl::Private
    {
        let is_misleading = bucket.is_public && request.has_header("x-amz-acl");
        Code::NotImplemented
            .unless(!is_misleading, "the bucket is public, and only its claim or an administrator changes that")?;
        return Ok(Response::ok());
    }
    request.change_setting(Setting::Acl(acl)).await
}

pub async fn get_of_object(request: &mut Request<'_>) -> Answer {
    let (found, object) = request.find_object(Action::GetObjectAcl).await?;
    Ok(document(if found.is_public { Acl::PublicRead } else { object.attributes.acl() })
        .maybe("x-amz-version-id", found.shown_id))
}

pub async fn put_of_object(request: &mut Request<'_>) -> Answer {
    let acl = request.acl_in_headers_or_body().await?;
    if acl == Acl::Private && !request.site.has_format_2 && !request.get_bucket(Action::PutObjectAcl).await?.is_public {
        return request.find_object(Action::GetObjectAcl).await.map(|_| Response::ok());
    }
    request.require_format_2()?;
    request.change_object(Change::Acl(acl)).await
}

pub async fn get_ownership(request: &mut Request<'_>) -> Answer {
    let missing = || Code::OwnershipControlsNotFoundError.with("the bucket has no ownership controls");
    let ownership =
        request.get_bucket(Action::GetBucketOwnershipControls).await?.extension.ownership.ok_or_else(missing)?;
    Ok(Response::xml("OwnershipControls", |xml| {
        xml.nested("Rule", |xml| _ = xml.text("ObjectOwnership", name_of(&OWNERSHIPS, ownership)));
    }))
}

pub async fn put_ownership(request: &mut Request<'_>) -> Answer {
    let controls = request.xml().await?;
    let rule = controls.only(&["Rule"])?.required_child("Rule")?.only(&["ObjectOwnership"])?;
    request.change_setting(Setting::Ownership(Some(rule.required("ObjectOwnership", one_of(&OWNERSHIPS))?))).await
}

pub async fn delete_ownership(request: &mut Request<'_>) -> Answer {
    Ok(request.change_setting(Setting::Ownership(None)).await?.status(204))
}

/// Beside that of the owner, sorted.
fn grants_of(acl: Acl) -> &'static [(&'static str, &'static str)] {
    match acl {
        Acl::Private => &[],
        Acl::PublicRead => &[(EVERYBODY, "READ")],
        Acl::PublicReadWrite => &[(EVERYBODY, "READ"), (EVERYBODY, "WRITE")],
        Acl::AuthenticatedRead => &[(ALL_KEYS, "READ")],
    }
}

fn parse_grant(grant: &Element) -> Result<(String, String)> {
    let grantee = grant.only(&["Grantee", "Permission"])?.required_child("Grantee")?;
    let name = grantee.text_of("URI")?.filter(|uri| !uri.is_empty()).or(grantee.text_of("ID")?).unwrap_or_default();
    Ok((name.trim().to_owned(), grant.required_text("Permission")?.trim().to_owned()))
}

fn document(acl: Acl) -> Response {
    Response::xml("AccessControlPolicy", |xml| {
        xml.owner("Owner").nested("AccessControlList", |xml| {
            for (group, permission) in grants_of(acl) {
                write_grant(xml, "Group", |xml| _ = xml.text("URI", group), permission);
            }
            write_grant(xml, "CanonicalUser", Writer::owner_fields, FULL_CONTROL);
        });
    })
}

fn write_grant(xml: &mut Writer, kind: &str, grantee: impl FnOnce(&mut Writer), permission: &str) {
    xml.nested("Grant", |xml| _ = xml.nested(&format!("{GRANTEE}\"{kind}\""), grantee).text("Permission", permission));
}
