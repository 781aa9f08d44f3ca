//! Reads update expressions. Each section may appear once, in any order, and has a list of actions.
//!
//! ```text
//! SET path "=" argument [("+" | "-") argument]
//! REMOVE path
//! ADD path :value
//! DELETE path :value
//! ```

use std::collections::BTreeMap;

use super::{Argument, Parser, misplaced_function, wrong_operand};
use crate::{Action, Invalid, Item, Path, Substitutions, Term, Update, Value};

const SECTIONS: [&str; 4] = ["SET", "REMOVE", "ADD", "DELETE"];

impl Update {
    /// Parses an `UpdateExpression`.
    pub fn parse(text: &str, substitutions: &mut Substitutions) -> Result<Self, Invalid> {
        Parser::run("UpdateExpression", text, substitutions, Parser::update)
    }

    /// Parses an `UpdateExpression` without `#names`. The keys of `values` begin with a colon.
    pub fn parse_with_values(text: &str, values: &Item) -> Result<Self, Invalid> {
        Self::parse(text, &mut Substitutions::new(BTreeMap::new(), values.clone())?)
    }
}

impl Parser<'_> {
    fn update(&mut self) -> Result<Update, Invalid> {
        let mut sections = Vec::new();
        let mut actions = Vec::new();
        while sections.is_empty() || !self.token.is_empty() {
            let section =
                SECTIONS.into_iter().find(|section| self.accept(section)).ok_or_else(|| self.syntax_error())?;
            if sections.contains(&section) {
                return Err(Invalid(format!(
                    "The \"{section}\" section can only be used once in an update expression;"
                )));
            }
            sections.push(section);
            actions.extend(self.list(|parser| parser.action(section))?);
        }
        Update::new(actions)
    }

    fn action(&mut self, section: &str) -> Result<(Path, Action), Invalid> {
        let path = self.path()?;
        let action = match section {
            "SET" => Action::Set(self.assignment()?),
            "REMOVE" => Action::Remove,
            _ => match self.value()? {
                value if section == "DELETE" && value.is_set() => Action::Delete(value),
                value if section == "ADD" && (value.is_set() || matches!(*value, Value::Number(_))) => {
                    Action::Add(value)
                }
                value => return Err(wrong_operand(section, value.type_name())),
            },
        };
        Ok((path, action))
    }

    /// One pair of parentheses may enclose the first operand or the whole sum.
    fn assignment(&mut self) -> Result<Term, Invalid> {
        self.require("=")?;
        let has_parenthesis = self.accept("(");
        let mut result = term(self.argument(0)?)?;
        let is_open = has_parenthesis && !self.accept(")");
        if let "+" | "-" = self.token {
            self.operators += 1;
            let symbol = self.advance();
            let terms = typed_pair(symbol, "N", [result, term(self.argument(0)?)?])?;
            result = if symbol == "+" { Term::Plus(terms) } else { Term::Minus(terms) };
        }
        if is_open {
            self.require(")")?;
        }
        Ok(result)
    }
}

fn term(argument: Argument<'_>) -> Result<Term, Invalid> {
    let call = match argument {
        Argument::Path(path) => return Ok(Term::Path(path)),
        Argument::Value(value) => return Ok(Term::Value(value)),
        Argument::Call(call) => call,
    };
    let function = call.function;
    match function {
        "if_not_exists" => {
            let [subject, default] = call.into_arguments()?;
            Ok(Term::IfNotExists(subject.into_path(function)?, Box::new(term(default)?)))
        }
        "list_append" => {
            let [front, back] = call.into_arguments()?;
            typed_pair(function, "L", [term(front)?, term(back)?]).map(Term::ListAppend)
        }
        _ => Err(Invalid(format!("The function is not allowed in an update expression; function: {function}"))),
    }
}

/// Checks what is known of the operands without an item. Amazon refuses `list_append` within itself too.
fn typed_pair(operator: &str, type_name: &str, terms: [Term; 2]) -> Result<Box<[Term; 2]>, Invalid> {
    for term in &terms {
        match term {
            Term::Value(value) if value.type_name() != type_name => {
                return Err(wrong_operand(operator, value.type_name()));
            }
            Term::ListAppend(_) => return Err(misplaced_function("list_append")),
            _ => {}
        }
    }
    Ok(Box::new(terms))
}
