//! [`Expressions`]: the conditions, update and projection of a request, in either of their two forms.

use std::collections::BTreeMap;

use holdfast_table_language::{Condition, Item, Projection, Substitutions, Update, item_bytes};

use super::older;
use crate::refusal::{Result, invalid};
use crate::resources::Lease;
use crate::wire::fields::Fields;

const NAMES: &str = "ExpressionAttributeNames";
const VALUES: &str = "ExpressionAttributeValues";
const EXPRESSION_PARAMETERS: [&str; 5] =
    ["ProjectionExpression", "UpdateExpression", "ConditionExpression", "FilterExpression", "KeyConditionExpression"];
const OLDER_PARAMETERS: [&str; 7] = [
    "AttributesToGet",
    "AttributeUpdates",
    "Expected",
    "QueryFilter",
    "ScanFilter",
    "ConditionalOperator",
    "KeyConditions",
];
/// The memory of a parsed expression for each byte of its text, if all its names have one letter.
const EXPANSION: usize = 64;

pub struct Expressions<'a> {
    fields: Fields<'a>,
    substitutions: Substitutions,
    text_bytes: usize,
    value_bytes: usize,
}

impl<'a> Expressions<'a> {
    pub fn new(fields: Fields<'a>) -> Result<Self> {
        check_forms(fields)?;
        let mut names = BTreeMap::new();
        for (placeholder, name) in fields.object(NAMES)?.unwrap_or_default().members() {
            names.insert(placeholder.to_owned(), name.text()?.to_owned());
        }
        let values = fields.item(VALUES)?.unwrap_or_default();
        let value_bytes = item_bytes(&values);
        Ok(Self { fields, substitutions: Substitutions::new(names, values)?, text_bytes: 0, value_bytes })
    }

    pub fn condition(&mut self, parameter: &str, older_parameter: &str) -> Result<Option<Condition>> {
        match self.text(parameter)? {
            Some(text) => Ok(Some(Condition::parse(parameter, text, &mut self.substitutions)?)),
            None => older::condition(self.fields, older_parameter),
        }
    }

    pub fn update(&mut self) -> Result<Update> {
        match self.text("UpdateExpression")? {
            Some(text) => Ok(Update::parse(text, &mut self.substitutions)?),
            None => older::update(self.fields),
        }
    }

    pub fn projection(&mut self) -> Result<Option<Projection>> {
        match self.text("ProjectionExpression")? {
            Some(text) => Ok(Some(Projection::parse(text, &mut self.substitutions)?)),
            None => older::projection(self.fields),
        }
    }

    /// Checks that no placeholder is left over, and pays for the trees. Returns the size of the values in them.
    pub fn finish(self, lease: &Lease) -> Result<usize> {
        self.substitutions.check_all_used()?;
        if self.text_bytes > 0 {
            lease.charge(EXPANSION * self.text_bytes + self.substitutions.copied_bytes())?;
        }
        Ok(self.value_bytes + self.substitutions.copied_bytes())
    }

    fn text(&mut self, parameter: &str) -> Result<Option<&'a str>> {
        let text = self.fields.text(parameter)?;
        self.text_bytes += text.map_or(0, str::len);
        Ok(text)
    }
}

/// The projection of a request that has no other expression.
pub fn sole_projection(fields: Fields<'_>, lease: &Lease) -> Result<Option<Projection>> {
    let mut expressions = Expressions::new(fields)?;
    let projection = expressions.projection()?;
    expressions.finish(lease)?;
    Ok(projection)
}

pub fn project(projection: Option<&Projection>, item: Item) -> Item {
    match projection {
        Some(projection) => projection.apply(item),
        None => item,
    }
}

fn check_forms(fields: Fields<'_>) -> Result<()> {
    let has_expression = EXPRESSION_PARAMETERS.iter().any(|name| fields.has(name));
    // Amazon had no expression for keys at first, so `KeyConditions` may stand beside the other expressions.
    let excludes_expressions = |name: &str| name != "KeyConditions" || fields.has("KeyConditionExpression");
    if has_expression && OLDER_PARAMETERS.iter().any(|name| fields.has(name) && excludes_expressions(name)) {
        let list_present =
            |names: &[&str]| names.iter().copied().filter(|name| fields.has(name)).collect::<Vec<_>>().join(", ");
        return Err(invalid(format!(
            "Can not use both expression and non-expression parameters in the same request: \
             Non-expression parameters: {{{}}} Expression parameters: {{{}}}",
            list_present(&OLDER_PARAMETERS),
            list_present(&EXPRESSION_PARAMETERS)
        )));
    }
    for parameter in [NAMES, VALUES] {
        let Some(placeholders) = fields.object(parameter)? else { continue };
        if !has_expression {
            return Err(invalid(format!("{parameter} can only be specified when using expressions")));
        }
        if placeholders.is_empty() {
            return Err(invalid(format!("{parameter} must not be empty")));
        }
    }
    Ok(())
}
