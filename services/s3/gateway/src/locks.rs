//! Object Lock, as headers and XML.

use holdfast_s3_engine::locks::{Mode, ObjectLock, Period, Retention, SetObjectLock, check_enabled};
use holdfast_s3_engine::objects::Change;
use holdfast_s3_engine::versions::Attributes;
use holdfast_s3_engine::{Action, Code, Error, Result};

use crate::request::Request;
use crate::response::{Answer, Refusal, Response};
use crate::text::{self, iso_time};
use crate::xml::{Element, malformed, name_of, one_of};

pub const BYPASS: &str = "x-amz-bypass-governance-retention";
const MODE: &str = "x-amz-object-lock-mode";
const UNTIL: &str = "x-amz-object-lock-retain-until-date";
const HOLD: &str = "x-amz-object-lock-legal-hold";
const MODES: [(&str, Mode); 2] = [("GOVERNANCE", Mode::Governance), ("COMPLIANCE", Mode::Compliance)];
const HOLDS: [(&str, bool); 2] = [("ON", true), ("OFF", false)];

pub fn in_headers(request: &Request<'_>) -> Result<(Option<Retention>, Option<bool>)> {
    let invalid =
        |_| Code::InvalidArgument.with("the mode of a lock is GOVERNANCE or COMPLIANCE, and a hold is ON or OFF");
    let mode = request.parsed_header(MODE, one_of(&MODES)).map_err(invalid)?;
    let retention = match (mode, request.parsed_header(UNTIL, text::time)?) {
        (Some(mode), Some(until)) if until > text::now() => Some(Retention { mode, until }),
        (None, None) => None,
        _ => return Err(Code::InvalidArgument.with("a retention has a mode, and an end in the future")),
    };
    Ok((retention, request.parsed_header(HOLD, one_of(&HOLDS)).map_err(invalid)?))
}

pub fn with_headers(response: Response, Attributes { retention, legal_hold, .. }: &Attributes) -> Response {
    let response = response.maybe(MODE, retention.map(|it| name_of(&MODES, it.mode)));
    response.maybe(UNTIL, retention.map(|it| iso_time(it.until))).maybe(HOLD, legal_hold.map(|it| name_of(&HOLDS, it)))
}

pub async fn get_configuration(request: &mut Request<'_>) -> Answer {
    let missing = || Code::ObjectLockConfigurationNotFoundError.with("the bucket has no Object Lock");
    let lock = request.get_bucket(Action::GetBucketObjectLockConfiguration).await?.lock.ok_or_else(missing)?;
    Ok(Response::xml("ObjectLockConfiguration", |xml| {
        xml.text("ObjectLockEnabled", "Enabled");
        let Some((mode, period)) = lock.default else { return };
        let (unit, count) = match period {
            Period::Days(days) => ("Days", days),
            Period::Years(years) => ("Years", years),
        };
        xml.nested("Rule", |xml| {
            _ = xml.nested("DefaultRetention", |xml| _ = xml.text("Mode", name_of(&MODES, mode)).text(unit, count))
        });
    }))
}

pub async fn put_configuration(request: &mut Request<'_>) -> Answer {
    let configuration = request.xml().await?;
    configuration.only(&["ObjectLockEnabled", "Rule"])?.required("ObjectLockEnabled", one_of(&[("Enabled", ())]))?;
    let default = configuration.child("Rule")?.map(parse_default).transpose()?;
    request.change(SetObjectLock { bucket: request.bucket(), lock: ObjectLock { default } }).await?;
    Ok(Response::ok())
}

pub async fn get_retention(request: &mut Request<'_>) -> Answer {
    let Retention { mode, until } = lockable_attributes(request, Action::GetObjectRetention)
        .await?
        .retention
        .ok_or_else(|| missing("retention"))?;
    Ok(Response::xml("Retention", |xml| {
        _ = xml.text("Mode", name_of(&MODES, mode)).text("RetainUntilDate", iso_time(until))
    }))
}

pub async fn put_retention(request: &mut Request<'_>) -> Answer {
    let element = request.xml().await?;
    element.only(&["Mode", "RetainUntilDate"])?;
    let retention = match (element.value("Mode", one_of(&MODES))?, element.value("RetainUntilDate", text::time)?) {
        (Some(mode), Some(until)) => Some(Retention { mode, until }),
        (None, None) => None,
        _ => return Err(malformed("a retention has a Mode and a RetainUntilDate").into()),
    };
    request.change_object(Change::Retention { retention, bypasses_governance: request.flag(BYPASS)? }).await
}

pub async fn get_legal_hold(request: &mut Request<'_>) -> Answer {
    let is_on = lockable_attributes(request, Action::GetObjectLegalHold)
        .await?
        .legal_hold
        .ok_or_else(|| missing("legal hold"))?;
    Ok(Response::xml("LegalHold", |xml| _ = xml.text("Status", name_of(&HOLDS, is_on))))
}

pub async fn put_legal_hold(request: &mut Request<'_>) -> Answer {
    let is_on = request.xml().await?.only(&["Status"])?.required("Status", one_of(&HOLDS))?;
    request.change_object(Change::LegalHold(is_on)).await
}

fn parse_default(rule: &Element) -> Result<(Mode, Period)> {
    let default = rule.only(&["DefaultRetention"])?.child("DefaultRetention")?;
    let default =
        default.ok_or_else(|| malformed("a Rule has a DefaultRetention"))?.only(&["Mode", "Days", "Years"])?;
    // The index refuses zero, with the range that is allowed.
    let count = |name: &str, text: &str| text::number::<i64>(name, text).map(|count| u32::try_from(count).unwrap_or(0));
    let period = match (default.value("Days", count)?, default.value("Years", count)?) {
        (Some(days), None) => Period::Days(days),
        (None, Some(years)) => Period::Years(years),
        _ => return Err(malformed("a DefaultRetention has either Days or Years")),
    };
    Ok((default.required("Mode", one_of(&MODES))?, period))
}

async fn lockable_attributes(request: &Request<'_>, action: Action) -> std::result::Result<Attributes, Refusal> {
    let (found, object) = request.find_object(action).await?;
    check_enabled(found.has_lock)?;
    Ok(object.attributes)
}

fn missing(what: &str) -> Error {
    Code::NoSuchObjectLockConfiguration.with(format!("the version has no {what}"))
}
