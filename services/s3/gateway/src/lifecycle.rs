//! The lifecycle rules of a bucket, as XML.

use holdfast_s3_engine::lifecycle::{Expiry, Filter, Rule};
use holdfast_s3_engine::settings::{Configuration, ConfigurationKind, Setting};
use holdfast_s3_engine::{Action, Code, Result};

use crate::request::Request;
use crate::response::{Answer, Response};
use crate::tags;
use crate::text::{self, iso_time};
use crate::xml::{Element, Writer, malformed, name_of, one_of};

const CRITERIA: [&str; 5] = ["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan", "And"];
const NONCURRENT: &str = "NoncurrentVersionExpiration";
const UPLOADS: &str = "AbortIncompleteMultipartUpload";
const TRANSITION_MINIMUM: &str = "x-amz-transition-default-minimum-object-size";
const TRANSITION_MINIMUMS: [(&str, bool); 2] = [("all_storage_classes_128K", false), ("varies_by_storage_class", true)];

pub async fn get(request: &mut Request<'_>) -> Answer {
    let Some(Configuration::Lifecycle(rules)) = request.configuration(ConfigurationKind::Lifecycle).await? else {
        return Err(Code::NoSuchLifecycleConfiguration.with("the bucket has no lifecycle rules").into());
    };
    let varies = request.get_bucket(Action::GetLifecycleConfiguration).await?.extension.transition_minimum_varies;
    let response = Response::xml("LifecycleConfiguration", |xml| {
        rules.iter().for_each(|rule| _ = xml.nested("Rule", |xml| write_rule(xml, rule)))
    });
    Ok(response.header(TRANSITION_MINIMUM, name_of(&TRANSITION_MINIMUMS, varies)))
}

pub async fn put(request: &mut Request<'_>) -> Answer {
    let varies = request.parsed_header(TRANSITION_MINIMUM, one_of(&TRANSITION_MINIMUMS))? == Some(true);
    let rules = request.xml().await?.only(&["Rule"])?.all("Rule").enumerate().map(parse_rule).collect::<Result<_>>()?;
    if request.get_bucket(Action::PutLifecycleConfiguration).await?.extension.transition_minimum_varies != varies {
        request.change_setting(Setting::TransitionMinimumVaries(varies)).await?;
    }
    let response = request.configure(ConfigurationKind::Lifecycle, Some(Configuration::Lifecycle(rules))).await?;
    Ok(response.header(TRANSITION_MINIMUM, name_of(&TRANSITION_MINIMUMS, varies)))
}

pub async fn delete(request: &mut Request<'_>) -> Answer {
    request.configure(ConfigurationKind::Lifecycle, None).await
}

fn parse_rule((position, rule): (usize, &Element)) -> Result<Rule> {
    rule.only(&["ID", "Status", "Prefix", "Filter", "Expiration", NONCURRENT, UPLOADS])?;
    let (filter, has_bare_prefix) = match (rule.child("Filter")?, rule.text_of("Prefix")?) {
        (Some(filter), None) => (parse_filter(filter)?, false),
        (None, Some(prefix)) => (Filter { prefix, ..Filter::default() }, true),
        // Without either, it would silently apply to the whole bucket.
        _ => return Err(malformed("a rule has either a Filter or a Prefix; an empty one selects all objects")),
    };
    let mut parsed = Rule {
        id: rule.text_of("ID")?.filter(|id| !id.is_empty()).unwrap_or_else(|| format!("unnamed-{}", position + 1)),
        is_enabled: rule.required("Status", one_of(&[("Enabled", true), ("Disabled", false)]))?,
        filter,
        has_bare_prefix,
        expiry: rule.child("Expiration")?.map(parse_expiry).transpose()?,
        ..Rule::default()
    };
    if let Some(noncurrent) = rule.child(NONCURRENT)? {
        noncurrent.only(&["NoncurrentDays", "NewerNoncurrentVersions"])?;
        parsed.noncurrent_days = Some(noncurrent.required("NoncurrentDays", text::number)?);
        parsed.kept_versions = noncurrent.value("NewerNoncurrentVersions", text::number)?;
    }
    if let Some(uploads) = rule.child(UPLOADS)? {
        parsed.upload_days =
            Some(uploads.only(&["DaysAfterInitiation"])?.required("DaysAfterInitiation", text::number)?);
    }
    Ok(parsed)
}

/// Criteria beside `And` count like those in it.
fn parse_filter(filter: &Element) -> Result<Filter> {
    let and = filter.only(&CRITERIA)?.child("And")?.map(|and| and.only(&CRITERIA[..4])).transpose()?;
    let parents = || and.into_iter().chain([filter]);
    let mut parsed = Filter { tags: tags::in_elements(parents(), tags::OF_OBJECT_MAX)?, ..Filter::default() };
    for parent in parents() {
        let prefix = parent.text_of("Prefix")?.unwrap_or_default();
        Code::MalformedXML.unless(prefix.is_empty() || parsed.prefix.is_empty(), "a filter has one prefix")?;
        parsed.prefix += &prefix;
        parsed.larger_than = parsed.larger_than.max(parent.value("ObjectSizeGreaterThan", text::number)?);
        parsed.smaller_than =
            parsed.smaller_than.into_iter().chain(parent.value("ObjectSizeLessThan", text::number)?).min();
    }
    Ok(parsed)
}

fn parse_expiry(expiration: &Element) -> Result<Expiry> {
    expiration.only(&["Days", "Date", "ExpiredObjectDeleteMarker"])?;
    let markers = expiration.value("ExpiredObjectDeleteMarker", text::boolean)?;
    match (expiration.value("Days", text::number)?, expiration.value("Date", text::time)?, markers) {
        (Some(days), None, None | Some(false)) => Ok(Expiry::Days(days)),
        (None, Some(date), None | Some(false)) => Ok(Expiry::Date(date)),
        (None, None, Some(expires)) => Ok(Expiry::LoneMarkers(expires)),
        _ => Err(malformed("an Expiration has one of Days, Date and ExpiredObjectDeleteMarker")),
    }
}

fn write_rule(xml: &mut Writer, rule: &Rule) {
    xml.text("ID", &rule.id).text("Status", if rule.is_enabled { "Enabled" } else { "Disabled" });
    let Filter { prefix, tags, larger_than, smaller_than } = &rule.filter;
    let criteria = |xml: &mut Writer| {
        xml.maybe("Prefix", Some(prefix).filter(|prefix| !prefix.is_empty()));
        tags::write(xml, tags);
        xml.maybe("ObjectSizeGreaterThan", *larger_than).maybe("ObjectSizeLessThan", *smaller_than);
    };
    match usize::from(!prefix.is_empty()) + tags.len() + larger_than.iter().chain(smaller_than).count() {
        _ if rule.has_bare_prefix => xml.text("Prefix", prefix),
        0 | 1 => xml.nested("Filter", criteria),
        _ => xml.nested("Filter", |xml| _ = xml.nested("And", criteria)),
    };
    if let Some(expiry) = rule.expiry {
        xml.nested("Expiration", |xml| {
            match expiry {
                Expiry::Days(days) => xml.text("Days", days),
                Expiry::Date(date) => xml.text("Date", iso_time(date)),
                Expiry::LoneMarkers(expires) => xml.text("ExpiredObjectDeleteMarker", expires),
            };
        });
    }
    if let Some(days) = rule.noncurrent_days {
        xml.nested(NONCURRENT, |xml| {
            _ = xml.text("NoncurrentDays", days).maybe("NewerNoncurrentVersions", rule.kept_versions)
        });
    }
    if let Some(days) = rule.upload_days {
        xml.nested(UPLOADS, |xml| _ = xml.text("DaysAfterInitiation", days));
    }
}
