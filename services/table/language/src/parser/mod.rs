//! Reads the text of expressions. This file has what all kinds share: tokens, paths and calls of functions.
//!
//! ```text
//! projection = path {"," path}
//! argument   = path | :value | "(" argument ")" | word "(" argument {"," argument} ")"
//! path       = name {"." name | "[" digits "]"}
//! name       = word | #name
//! ```

mod conditions;
mod updates;

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use crate::path::Step;
use crate::substitutions::is_word_byte;
use crate::{Invalid, LEVELS_MAX, Path, Projection, Substitutions, Value};

pub const EXPRESSION_BYTES_MAX: usize = 4096;
/// The operators and functions of one expression.
pub const OPERATORS_MAX: usize = 300;
const KEYWORDS: [&str; 8] = ["ADD", "AND", "BETWEEN", "DELETE", "IN", "NOT", "OR", "SET"];
const CONDITION_FUNCTIONS: [&str; 6] =
    ["attribute_exists", "attribute_not_exists", "attribute_type", "begins_with", "contains", "size"];
const UPDATE_FUNCTIONS: [&str; 2] = ["if_not_exists", "list_append"];

/// From "Reserved words in DynamoDB" in Amazon's Developer Guide.
static RESERVED_WORDS: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| include_str!("../reserved_words.txt").split_whitespace().collect());

struct Parser<'a> {
    text: &'a str,
    /// The next token, which is empty at the end of the text.
    token: &'a str,
    token_offset: usize,
    previous_offset: usize,
    operators: usize,
    substitutions: &'a mut Substitutions,
}

/// An operand before it is known whether its place allows it.
enum Argument<'a> {
    Path(Path),
    Value(Arc<Value>),
    Call(Call<'a>),
}

struct Call<'a> {
    function: &'a str,
    arguments: Vec<Argument<'a>>,
}

impl<'a> Parser<'a> {
    /// Reads all of `text` with `rule`. Errors name the `parameter`.
    fn run<T>(
        parameter: &str,
        text: &'a str,
        substitutions: &'a mut Substitutions,
        rule: fn(&mut Self) -> Result<T, Invalid>,
    ) -> Result<T, Invalid> {
        let mut parser = Self { text, token: "", token_offset: 0, previous_offset: 0, operators: 0, substitutions };
        parser.whole(rule).map_err(|error| Invalid(format!("Invalid {parameter}: {error}")))
    }

    fn whole<T>(&mut self, rule: fn(&mut Self) -> Result<T, Invalid>) -> Result<T, Invalid> {
        if self.text.is_empty() {
            return Err(Invalid::new("The expression can not be empty;"));
        }
        let bytes = self.text.len();
        if bytes > EXPRESSION_BYTES_MAX {
            return Err(Invalid(format!(
                "Expression size has exceeded the maximum allowed size; expression size: {bytes}"
            )));
        }
        self.advance();
        let expression = rule(self)?;
        self.require("")?;
        if self.operators > OPERATORS_MAX {
            return Err(Invalid(format!(
                "The expression contains too many operators; operator count: {}",
                self.operators
            )));
        }
        Ok(expression)
    }

    /// The token behind the next one, with its offset.
    fn peek(&self) -> (usize, &'a str) {
        let rest = self.text[self.token_offset + self.token.len()..].trim_ascii_start();
        let length = match rest.as_bytes() {
            [b'<', b'=' | b'>', ..] | [b'>', b'=', ..] => 2,
            [first, others @ ..] if first.is_ascii_alphanumeric() || b"#:".contains(first) => {
                1 + others.iter().take_while(|byte| is_word_byte(**byte)).count()
            }
            _ => rest.chars().next().map_or(0, char::len_utf8),
        };
        (self.text.len() - rest.len(), &rest[..length])
    }

    fn advance(&mut self) -> &'a str {
        let (offset, token) = self.peek();
        self.previous_offset = self.token_offset;
        self.token_offset = offset;
        std::mem::replace(&mut self.token, token)
    }

    fn accept(&mut self, token: &str) -> bool {
        let is_next = self.token.eq_ignore_ascii_case(token);
        if is_next {
            self.advance();
        }
        is_next
    }

    fn require(&mut self, token: &str) -> Result<(), Invalid> {
        if self.accept(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    fn syntax_error(&self) -> Invalid {
        let (later_offset, later_token) = self.peek();
        let context = self.text[self.previous_offset..later_offset + later_token.len()].trim_ascii();
        let token = if self.token.is_empty() { "<EOF>" } else { self.token };
        Invalid(format!("Syntax error; token: \"{token}\", near: \"{context}\""))
    }

    fn is_at_word(&self) -> bool {
        self.token.starts_with(|first: char| first.is_ascii_alphabetic())
            && !KEYWORDS.iter().any(|keyword| self.token.eq_ignore_ascii_case(keyword))
    }

    fn is_at_placeholder(&self, sign: char) -> bool {
        self.token.len() > 1 && self.token.starts_with(sign)
    }

    fn list<T>(&mut self, rule: impl Fn(&mut Self) -> Result<T, Invalid>) -> Result<Vec<T>, Invalid> {
        let mut elements = vec![rule(self)?];
        while self.accept(",") {
            elements.push(rule(self)?);
        }
        Ok(elements)
    }

    fn name(&mut self) -> Result<String, Invalid> {
        if self.is_at_placeholder('#') {
            let placeholder = self.advance();
            return self.substitutions.name(placeholder);
        }
        if !self.is_at_word() {
            return Err(self.syntax_error());
        }
        let word = self.advance();
        if RESERVED_WORDS.contains(word.to_ascii_uppercase().as_str()) {
            return Err(Invalid(format!("Attribute name is a reserved keyword; reserved keyword: {word}")));
        }
        Ok(word.to_owned())
    }

    fn path(&mut self) -> Result<Path, Invalid> {
        let mut path = Path { attribute: self.name()?, steps: Vec::new() };
        loop {
            if self.accept(".") {
                path.steps.push(Step::Member(self.name()?));
            } else if self.accept("[") {
                path.steps.push(Step::Element(self.token.parse().map_err(|_| self.syntax_error())?));
                self.advance();
                self.require("]")?;
            } else {
                break;
            }
        }
        let levels = path.steps.len() + 1;
        if levels > LEVELS_MAX {
            return Err(Invalid(format!("The document path has too many nesting levels; nesting levels: {levels}")));
        }
        Ok(path)
    }

    fn value(&mut self) -> Result<Arc<Value>, Invalid> {
        if !self.is_at_placeholder(':') {
            return Err(self.syntax_error());
        }
        let placeholder = self.advance();
        self.substitutions.value(placeholder)
    }

    /// This is the only rule that recurses. `depth` counts the calls and parentheses around it.
    fn argument(&mut self, depth: usize) -> Result<Argument<'a>, Invalid> {
        if depth >= LEVELS_MAX {
            return Err(Invalid(format!("The functions must not have more than {LEVELS_MAX} nesting levels")));
        }
        if self.accept("(") {
            let argument = self.argument(depth + 1)?;
            self.require(")")?;
            return Ok(argument);
        }
        if self.is_at_placeholder(':') {
            return self.value().map(Argument::Value);
        }
        if !self.is_at_word() || !matches!(self.peek(), (_, "(")) {
            return self.path().map(Argument::Path);
        }
        let function = self.advance();
        if !CONDITION_FUNCTIONS.contains(&function) && !UPDATE_FUNCTIONS.contains(&function) {
            return Err(Invalid(format!("Invalid function name; function: {function}")));
        }
        self.operators += 1;
        self.require("(")?;
        let arguments = self.list(|parser| parser.argument(depth + 1))?;
        self.require(")")?;
        Ok(Argument::Call(Call { function, arguments }))
    }
}

impl Argument<'_> {
    fn into_path(self, function: &str) -> Result<Path, Invalid> {
        match self {
            Self::Path(path) => Ok(path),
            _ => {
                Err(Invalid(format!("Operator or function requires a document path; operator or function: {function}")))
            }
        }
    }
}

impl<'a> Call<'a> {
    fn into_arguments<const COUNT: usize>(self) -> Result<[Argument<'a>; COUNT], Invalid> {
        let function = self.function;
        let count = self.arguments.len();
        self.arguments.try_into().map_err(|_| {
            Invalid(format!(
                "Incorrect number of operands for operator or function; operator or function: {function}, \
                 number of operands: {count}"
            ))
        })
    }
}

impl Projection {
    /// Parses a `ProjectionExpression`.
    pub fn parse(text: &str, substitutions: &mut Substitutions) -> Result<Self, Invalid> {
        Parser::run("ProjectionExpression", text, substitutions, |parser| Self::new(parser.list(Parser::path)?))
    }
}

fn wrong_operand(operator: &str, type_name: &str) -> Invalid {
    Invalid(format!(
        "Incorrect operand type for operator or function; operator or function: {operator}, operand type: {type_name}"
    ))
}

fn misplaced_function(function: &str) -> Invalid {
    Invalid(format!("The function is not allowed to be used this way in an expression; function: {function}"))
}
