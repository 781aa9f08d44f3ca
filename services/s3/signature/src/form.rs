//! [`FormClaim`]: the signed policy of a form, as in "Browser-Based Uploads Using POST" of the API reference of Amazon S3.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chrono::DateTime;
use holdfast_s3_engine::{Code, Error, Millis, Result};
use holdfast_service_signature::{ALGORITHM, Secret};
use serde_json::Value;

use crate::version2;

/// The fields that a policy need not name. A checksum can only make an upload fail, and minio-go does not name its key.
const FREE_FIELDS: [&str; 4] = ["policy", "signature", "awsaccesskeyid", "x-amz-signature"];
const FREE_PREFIXES: [&str; 3] = ["x-ignore-", "x-amz-checksum-", "x-amz-server-side-encryption-customer-"];

/// By their names in lower case.
pub type Fields = BTreeMap<String, String>;

pub struct FormClaim<'a> {
    pub key_id: &'a str,
    /// `None`: it has Signature Version 2.
    scope: Option<&'a str>,
    signature: &'a str,
    /// In base64.
    policy: &'a str,
    fields: &'a Fields,
}

enum Condition {
    Field { name: String, value: String, is_prefix: bool },
    Length(RangeInclusive<u64>),
}

impl<'a> FormClaim<'a> {
    /// `None`: the form has nothing of a signature.
    ///
    /// # Errors
    /// It has only a part of one.
    pub fn of(fields: &'a Fields) -> Result<Option<FormClaim<'a>>> {
        if !FREE_FIELDS.iter().any(|name| fields.contains_key(*name)) {
            return Ok(None);
        }
        let missing =
            |name| Code::InvalidArgument.with(format!("a signed form must have the field {name} before its file"));
        let field = |name| fields.get(name).map(String::as_str).ok_or_else(|| missing(name));
        let policy = field("policy")?;
        if let Ok(key_id) = field("awsaccesskeyid") {
            return Ok(Some(FormClaim { key_id, scope: None, signature: field("signature")?, policy, fields }));
        }
        Code::InvalidArgument
            .unless(field("x-amz-algorithm")? == ALGORITHM, "x-amz-algorithm must be AWS4-HMAC-SHA256")?;
        let (key_id, scope) = field("x-amz-credential")?.split_once('/').unwrap_or_default();
        let is_scope = scope.split('/').skip(2).eq(["s3", "aws4_request"]);
        Code::InvalidArgument.unless(is_scope, "x-amz-credential must be KEY/DATE/REGION/s3/aws4_request")?;
        Ok(Some(FormClaim { key_id, scope: Some(scope), signature: field("x-amz-signature")?, policy, fields }))
    }

    /// Returns the lengths that the file may have. `key_as_sent`: the field `key` before `${filename}` was replaced in it.
    ///
    /// # Errors
    /// The signature is wrong, or the policy is malformed, has expired, or does not allow all fields.
    pub fn verify(&self, secret: &Secret, key_as_sent: &str, now: Millis) -> Result<RangeInclusive<u64>> {
        let is_signed = match self.scope {
            Some(scope) => secret.key(scope).has_signed(self.policy, self.signature),
            None => version2::has_signed(secret, self.policy.as_bytes(), self.signature),
        };
        Code::SignatureDoesNotMatch
            .unless(is_signed, "the signature is not that of the policy: check the secret key")?;
        let (expiration, conditions) = parse_policy(self.policy)?;
        Code::AccessDenied.unless(now < expiration, "the policy of the form has expired: get a new form")?;
        let is_free =
            |name: &str| FREE_FIELDS.contains(&name) || FREE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let mut unnamed: BTreeSet<_> = self.fields.keys().filter(|name| !is_free(name)).collect();
        let mut lengths = 0..=u64::MAX;
        for condition in conditions {
            match condition {
                Condition::Length(range) => {
                    lengths = *range.start().max(lengths.start())..=*range.end().min(lengths.end())
                }
                Condition::Field { name, value, is_prefix } => {
                    // Some SDKs sign the key with the variable in it.
                    if !(self.has(&name, &value, is_prefix) || name == "key" && value == key_as_sent) {
                        let verb = if is_prefix { "begin with" } else { "be" };
                        return Err(Code::AccessDenied
                            .with(format!("by the policy of the form, {name:.80} must {verb} `{value:.200}`")));
                    }
                    unnamed.remove(&name);
                }
            }
        }
        match unnamed.first() {
            Some(name) => {
                Err(Code::AccessDenied.with(format!("the policy of the form must have a condition for {name:.80}")))
            }
            None => Ok(lengths),
        }
    }

    fn has(&self, name: &str, expected: &str, is_prefix: bool) -> bool {
        let value = self.fields.get(name).map_or("", String::as_str);
        match name {
            _ if !is_prefix => value == expected,
            // Browsers take the last of several types.
            "content-type" => value.split(',').all(|kind| kind.trim_start().starts_with(expected)),
            _ => value.starts_with(expected),
        }
    }
}

fn parse_policy(encoded: &str) -> Result<(Millis, Vec<Condition>)> {
    let text =
        BASE64_STANDARD.decode(encoded.replace(['\r', '\n'], "")).map_err(|_| invalid("it must be in base64"))?;
    let policy: Value = serde_json::from_slice(&text).map_err(invalid)?;
    let expiration = policy["expiration"].as_str().filter(|time| time.contains('T'));
    let expiration = expiration.and_then(|time| DateTime::parse_from_rfc3339(time).ok());
    let expiration = expiration.ok_or_else(|| invalid("it must have an expiration such as 2030-01-31T12:00:00Z"))?;
    let mut conditions = Vec::new();
    for condition in policy["conditions"].as_array().ok_or_else(|| invalid("it must have a list of conditions"))? {
        let unknown = || invalid(format_args!("the condition {:.200} is not supported", condition.to_string()));
        conditions.extend(parse_conditions(condition).ok_or_else(unknown)?);
    }
    Ok((expiration.timestamp_millis().max(0) as Millis, conditions))
}

fn parse_conditions(condition: &Value) -> Option<Vec<Condition>> {
    let field = |name: &str, value, is_prefix| {
        Some(Condition::Field { name: name.to_ascii_lowercase(), value: text(value)?, is_prefix })
    };
    if let Some(fields) = condition.as_object().filter(|fields| !fields.is_empty()) {
        return fields.iter().map(|(name, value)| field(name, value, false)).collect();
    }
    let [operator, first, second] = &condition.as_array()?[..] else { return None };
    Some(vec![match operator.as_str()?.to_ascii_lowercase().as_str() {
        "content-length-range" => Condition::Length(text(first)?.parse().ok()?..=text(second)?.parse().ok()?),
        "eq" => field(first.as_str()?.strip_prefix('$')?, second, false)?,
        "starts-with" => field(first.as_str()?.strip_prefix('$')?, second, true)?,
        _ => return None,
    }])
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned).or_else(|| value.as_number().map(ToString::to_string))
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    Code::InvalidPolicyDocument.with(format!("the policy of the form is not valid: {cause}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SCOPE: &str = "19700101/holdfast/s3/aws4_request";
    const POLICY: &str = r#"{"expiration": "1970-01-01T00:01:00Z", "conditions": [{"bucket": "data"},
        ["starts-with", "$key", "in/"], ["starts-with", "$Content-Type", "image/"], ["content-length-range", 1, "9"],
        {"x-amz-algorithm": "AWS4-HMAC-SHA256"}, ["starts-with", "$x-amz-credential", ""]]}"#;

    /// Signs the policy, and then changes fields.
    fn verify(policy: &[u8], changes: &[(&str, &str)], now: Millis) -> std::result::Result<RangeInclusive<u64>, Code> {
        let secret = Secret::new("password");
        let policy = BASE64_STANDARD.encode(policy);
        let signature = secret.key(SCOPE).sign(&policy);
        let credential = format!("key/{SCOPE}");
        let fields = [
            ("bucket", "data"),
            ("key", "in/a"),
            ("content-type", "image/png"),
            ("policy", &policy),
            ("x-amz-algorithm", ALGORITHM),
            ("x-amz-credential", &credential),
            ("x-amz-signature", &signature),
        ];
        let fields: Fields =
            fields.iter().chain(changes).map(|(name, value)| (name.to_string(), value.to_string())).collect();
        FormClaim::of(&fields)
            .and_then(|claim| claim.unwrap().verify(&secret, &fields["key"], now))
            .map_err(|error| error.code)
    }

    #[test]
    fn a_form_that_is_altered_or_late_is_refused() {
        assert_eq!(verify(POLICY.as_bytes(), &[("x-ignore-a", "b")], 0), Ok(1..=9));
        assert_eq!(verify(POLICY.as_bytes(), &[], 60_000), Err(Code::AccessDenied));
        for change in
            [("bucket", "other"), ("key", "out/a"), ("acl", "public-read"), ("content-type", "image/png, text/html")]
        {
            assert_eq!(verify(POLICY.as_bytes(), &[change], 0), Err(Code::AccessDenied), "{change:?}");
        }
        let wider = BASE64_STANDARD.encode(POLICY.replace("in/", ""));
        assert_eq!(verify(POLICY.as_bytes(), &[("policy", &wider)], 0), Err(Code::SignatureDoesNotMatch));
        for policy in ["[".repeat(10_000), POLICY.replace("starts-with", "ends-with")] {
            assert_eq!(verify(policy.as_bytes(), &[], 0), Err(Code::InvalidPolicyDocument));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]
        #[test]
        fn no_policy_causes_a_panic_or_allows_a_field_that_it_does_not_name(
            start in 0..POLICY.len() - 8, length in 0..8_usize, replacement in r#"([\[\]{}",:$é0-9.e-]|null){0,3}"#,
        ) {
            let mut policy = POLICY.to_owned();
            policy.replace_range(start..start + length, &replacement);
            prop_assert!(verify(policy.as_bytes(), &[("acl", "public-read")], 0).is_err());
        }
    }
}
