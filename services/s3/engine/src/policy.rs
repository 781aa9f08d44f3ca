//! [`Policy`]: a bucket policy, in the grammar of the "IAM JSON policy reference". Every part is evaluated or refused by name.
//!
//! The index stores the text, so all later versions have to parse what this one accepts.

mod condition;
mod json;
pub(crate) mod question;

use self::condition::Condition;
use self::json::{Fields, Json, malformed, unsupported};
use self::question::{Effort, Question};
use crate::action::Action;
use crate::error::Result;
use crate::stored::PublicAccess;

pub const POLICY_BYTES_MAX: usize = 20 << 10;
const RESOURCE_PREFIX: &str = "arn:aws:s3:::";
const KEY_PREFIXES: [&str; 2] = ["arn:aws:iam:::user/", "arn:aws:iam::holdfast:user/"];
const EVERYBODY: &str = "*";

pub(crate) struct Policy(Vec<Statement>);

/// Each overrules the former ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Silent,
    AllowsEverybody,
    AllowsNetwork,
    AllowsKey,
    Denies,
}

struct Statement {
    allows: bool,
    /// The names of keys, or [`EVERYBODY`].
    principals: Patterns,
    actions: Patterns,
    /// Without [`RESOURCE_PREFIX`].
    resources: Patterns,
    conditions: Vec<Condition>,
}

struct Patterns {
    texts: Vec<String>,
    is_negated: bool,
}

impl Policy {
    pub fn parse(text: &str) -> Result<Policy> {
        if text.len() > POLICY_BYTES_MAX {
            return Err(malformed("it must not be longer than 20 KiB"));
        }
        let document: Json = serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(malformed)?;
        let mut fields = document.into_fields("it")?;
        let version = fields.remove("Version").map(|version| version.into_text("Version")).transpose()?;
        if version.is_some_and(|version| version != "2012-10-17" && version != "2008-10-17") {
            return Err(malformed("its Version must be 2012-10-17"));
        }
        let statements = fields.remove("Statement");
        // MinIO writes `ID`.
        refuse_others(&fields, &["Id", "ID"])?;
        let statements = match statements.ok_or_else(|| malformed("it must have a Statement"))? {
            Json::List(statements) => statements,
            statement => vec![statement],
        };
        statements.into_iter().map(Statement::parse).collect::<Result<_>>().map(Policy)
    }

    /// Refuses what could never apply to this bucket. Returns what the bucket has to allow.
    pub fn validate(&self, bucket: &str) -> Result<PublicAccess> {
        let effort = Effort::default();
        self.0
            .iter()
            .try_fold(PublicAccess::None, |needed, statement| Ok(needed.max(statement.validate(bucket, &effort)?)))
    }

    pub fn key_names(&self) -> impl Iterator<Item = &String> {
        self.0.iter().flat_map(|statement| &statement.principals.texts).filter(|name| *name != EVERYBODY)
    }

    pub fn is_public(&self) -> bool {
        self.0.iter().any(|statement| statement.verdict_for(None) == Verdict::AllowsEverybody)
    }

    pub fn judge(&self, question: &Question<'_>) -> Result<Verdict> {
        let action = question.action.name().to_ascii_lowercase();
        let mut verdict = Verdict::Silent;
        for statement in &self.0 {
            let its_verdict = statement.verdict_for(question.key_name);
            if its_verdict > verdict && statement.applies(&action, question)? {
                verdict = its_verdict;
            }
        }
        Ok(verdict)
    }
}

impl Statement {
    fn parse(statement: Json) -> Result<Statement> {
        let mut fields = statement.into_fields("a statement")?;
        let known = [
            "Sid",
            "Effect",
            "Principal",
            "NotPrincipal",
            "Action",
            "NotAction",
            "Resource",
            "NotResource",
            "Condition",
        ];
        refuse_others(&fields, &known)?;
        let allows = match fields.remove("Effect") {
            Some(Json::Text(effect)) if effect == "Allow" || effect == "Deny" => effect == "Allow",
            _ => return Err(malformed("the Effect of a statement must be Allow or Deny")),
        };
        let principals = Patterns::take(&mut fields, "Principal", parse_principals)?;
        if allows && principals.is_negated {
            return Err(malformed("NotPrincipal needs the Effect Deny"));
        }
        let actions = Patterns::take(&mut fields, "Action", |actions| actions.into_texts("Action"))?;
        let resources = Patterns::take(&mut fields, "Resource", parse_resources)?;
        let conditions = fields.remove("Condition").map(parse_conditions).transpose()?.unwrap_or_default();
        Ok(Statement { allows, principals, actions, resources, conditions })
    }

    fn validate(&self, bucket: &str, effort: &Effort) -> Result<PublicAccess> {
        for resource in &self.resources.texts {
            if !effort.matches(resource.split('/').next().unwrap_or_default(), bucket)? {
                return Err(malformed(format_args!(
                    "the resource {RESOURCE_PREFIX}{resource:.120} is not in the bucket {bucket}"
                )));
            }
        }
        let is_for_everybody = self.allows && self.verdict_for(None) != Verdict::Silent;
        let mut named_actions = Vec::new();
        for pattern in &self.actions.texts {
            let actions = actions_matching(&pattern.to_ascii_lowercase(), effort)?;
            if actions.is_empty() {
                return Err(unsupported("the action", pattern));
            }
            if is_for_everybody
                && !self.actions.is_negated
                && actions.iter().all(|action| action.public_access().is_none())
            {
                return Err(malformed(format_args!("{} can be allowed only to named keys", actions[0].name())));
            }
            named_actions.extend(actions);
        }
        if !self.actions.is_negated {
            self.check_applies_to(&named_actions, bucket, effort)?;
        }
        let is_public =
            |action: &&Action| is_for_everybody && named_actions.contains(action) != self.actions.is_negated;
        Ok(Action::ALL.iter().filter(is_public).filter_map(|action| action.public_access()).max().unwrap_or_default())
    }

    /// A restriction that can never apply would leave open what its author meant to close.
    fn check_applies_to(&self, actions: &[Action], bucket: &str, effort: &Effort) -> Result<()> {
        let names_bucket = effort.matches_any(&self.resources.texts, bucket)?;
        let names_object = self.resources.texts.iter().any(|text| text.contains(['/', '*']));
        let has_resource = |action: &Action| if action.concerns_object() { names_object } else { names_bucket };
        if !self.resources.is_negated && !actions.iter().any(has_resource) {
            return Err(malformed(format_args!(
                "no Action of a statement applies to its Resource: the bucket is {RESOURCE_PREFIX}{bucket}, and its objects \
                 are {RESOURCE_PREFIX}{bucket}/*"
            )));
        }
        let has_listing = actions.iter().any(|action| action.name().starts_with("s3:ListBucket"));
        if !has_listing && self.conditions.iter().any(Condition::concerns_listing) {
            return Err(malformed(
                "s3:prefix, s3:delimiter and s3:max-keys apply only to listings: name the keys in Resource",
            ));
        }
        Ok(())
    }

    /// What it says of this caller, if it applies to the request.
    fn verdict_for(&self, key_name: Option<&str>) -> Verdict {
        let names = |requested: &str| self.principals.texts.iter().any(|name| name == requested);
        let names_key = key_name.is_some_and(names);
        if (names_key || names(EVERYBODY)) == self.principals.is_negated {
            Verdict::Silent
        } else if !self.allows {
            Verdict::Denies
        } else if names_key {
            Verdict::AllowsKey
        } else if self.conditions.iter().any(Condition::admits_only_known_networks) {
            Verdict::AllowsNetwork
        } else {
            Verdict::AllowsEverybody
        }
    }

    fn applies(&self, action: &str, question: &Question<'_>) -> Result<bool> {
        if !self.actions.in_lower_case().include(action, question.effort)?
            || !self.resources.include(question.resource, question.effort)?
        {
            return Ok(false);
        }
        self.conditions.iter().try_fold(true, |all_hold, condition| Ok(all_hold && condition.holds(question)?))
    }
}

impl Patterns {
    /// Takes the element with this name, or its negation.
    fn take(fields: &mut Fields, name: &str, parse: impl FnOnce(Json) -> Result<Vec<String>>) -> Result<Patterns> {
        match (fields.remove(name), fields.remove(&format!("Not{name}"))) {
            (Some(value), None) => Ok(Patterns { texts: parse(value)?, is_negated: false }),
            (None, Some(value)) => Ok(Patterns { texts: parse(value)?, is_negated: true }),
            _ => Err(malformed(format_args!("a statement must have either {name} or Not{name}"))),
        }
    }

    fn in_lower_case(&self) -> Patterns {
        Patterns { texts: self.texts.iter().map(|text| text.to_ascii_lowercase()).collect(), ..*self }
    }

    fn include(&self, text: &str, effort: &Effort) -> Result<bool> {
        Ok(effort.matches_any(&self.texts, text)? != self.is_negated)
    }
}

fn actions_matching(pattern: &str, effort: &Effort) -> Result<Vec<Action>> {
    let mut actions = Vec::new();
    for action in Action::ALL {
        if effort.matches(pattern, &action.name().to_ascii_lowercase())? {
            actions.push(*action);
        }
    }
    Ok(actions)
}

fn parse_principals(principal: Json) -> Result<Vec<String>> {
    let principals = match principal {
        Json::Object(mut kinds) => {
            refuse_others(&kinds, &["AWS"])?;
            kinds.remove("AWS").ok_or_else(|| malformed("a Principal must not be empty"))?
        }
        principals => principals,
    };
    let parse = |text: String| match KEY_PREFIXES.iter().find_map(|prefix| text.strip_prefix(prefix)) {
        Some(name) if name != EVERYBODY => Ok(name.to_owned()),
        _ if text == EVERYBODY => Ok(text),
        _ => Err(malformed(format_args!(
            "the principal {text:.120} must be * or {}NAME, with the name of a key",
            KEY_PREFIXES[0]
        ))),
    };
    principals.into_texts("Principal")?.into_iter().map(parse).collect()
}

fn parse_resources(resources: Json) -> Result<Vec<String>> {
    let parse = |text: String| match text.strip_prefix(RESOURCE_PREFIX) {
        Some(path) => Ok(path.to_owned()),
        None if text == "*" => Ok(text),
        None => Err(malformed(format_args!("the resource {text:.120} must begin with {RESOURCE_PREFIX}"))),
    };
    resources.into_texts("Resource")?.into_iter().map(parse).collect()
}

fn parse_conditions(operators: Json) -> Result<Vec<Condition>> {
    let mut conditions = Vec::new();
    for (operator, keys) in operators.into_fields("Condition")? {
        let keys = keys.into_fields(&operator)?;
        if keys.is_empty() {
            return Err(malformed(format_args!("{operator:.80} must not be empty")));
        }
        for (key, values) in keys {
            conditions.push(Condition::parse(&operator, &key, values.into_texts(&key)?)?);
        }
    }
    Ok(conditions)
}

fn refuse_others(fields: &Fields, known: &[&str]) -> Result<()> {
    match fields.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(unsupported("the element", name)),
        None => Ok(()),
    }
}
