//! Reads conditions, filters and key conditions, with Dijkstra's shunting yard. NOT binds first, then AND, then OR.
//!
//! ```text
//! condition = test | NOT condition | condition (AND | OR) condition | "(" condition ")"
//! test      = call | argument comparator argument | argument BETWEEN argument AND argument
//!           | argument IN "(" argument {"," argument} ")"
//! ```

use std::collections::BTreeMap;

use super::{Argument, Call, Parser, UPDATE_FUNCTIONS, misplaced_function, wrong_operand};
use crate::condition::{Node, size_of_value};
use crate::value::TYPE_NAMES;
use crate::{Comparator, Condition, Invalid, Item, Junction, Operand, Substitutions, Test, Value};

const CHOICES_MAX: usize = 100;

/// The nodes so far, and the operators that wait for their right operand.
#[derive(Default)]
struct Yard {
    nodes: Vec<Node>,
    operators: Vec<Node>,
    /// For each open parenthesis, the number of operators that wait outside it.
    parentheses: Vec<usize>,
}

impl Condition {
    /// Parses the expression of the request's `parameter`, such as `FilterExpression`.
    pub fn parse(parameter: &str, text: &str, substitutions: &mut Substitutions) -> Result<Self, Invalid> {
        Parser::run(parameter, text, substitutions, Parser::condition)
    }

    /// Parses a `ConditionExpression` without `#names`. The keys of `values` begin with a colon.
    pub fn parse_with_values(text: &str, values: &Item) -> Result<Self, Invalid> {
        Self::parse("ConditionExpression", text, &mut Substitutions::new(BTreeMap::new(), values.clone())?)
    }
}

impl Yard {
    /// Whether an operator waits within the innermost parenthesis.
    fn has_inner_operator(&self) -> bool {
        self.operators.len() > self.parentheses.last().copied().unwrap_or(0)
    }

    /// Emits the inner operators that bind at least as tightly as `junction`.
    fn reduce(&mut self, junction: Junction) {
        while self.has_inner_operator()
            && let Some(operator) =
                self.operators.pop_if(|operator| junction == Junction::Or || *operator != Node::Join(Junction::Or))
        {
            self.nodes.push(operator);
        }
    }
}

impl Parser<'_> {
    fn condition(&mut self) -> Result<Condition, Invalid> {
        let mut yard = Yard::default();
        loop {
            if self.accept("(") {
                yard.parentheses.push(yard.operators.len());
                continue;
            }
            if self.accept("NOT") {
                self.operators += 1;
                yard.operators.push(Node::Not);
                continue;
            }
            let subject = self.argument(0)?;
            let is_operand = !matches!(&subject, Argument::Call(call) if call.function != "size");
            if is_operand && !yard.has_inner_operator() && !yard.parentheses.is_empty() && self.accept(")") {
                // The parenthesis was around the operand, as in `(a) = b`.
                yard.parentheses.pop();
            }
            yard.nodes.push(Node::Test(self.test(subject)?));
            self.close_parentheses(&mut yard)?;
            let junction = if self.accept("AND") {
                Junction::And
            } else if self.accept("OR") {
                Junction::Or
            } else {
                break;
            };
            self.operators += 1;
            yard.reduce(junction);
            yard.operators.push(Node::Join(junction));
        }
        if !yard.parentheses.is_empty() {
            return Err(self.syntax_error());
        }
        yard.reduce(Junction::Or);
        Ok(Condition { nodes: yard.nodes })
    }

    fn close_parentheses(&mut self, yard: &mut Yard) -> Result<(), Invalid> {
        let mut has_closed_one = false;
        while !yard.parentheses.is_empty() && self.accept(")") {
            if has_closed_one && !yard.has_inner_operator() {
                return Err(Invalid::new("The expression has redundant parentheses;"));
            }
            yard.reduce(Junction::Or);
            yard.parentheses.pop();
            has_closed_one = true;
        }
        Ok(())
    }

    fn test(&mut self, subject: Argument<'_>) -> Result<Test, Invalid> {
        let test = if let Some(comparator) = comparator(self.token) {
            self.comparison(operand(subject)?, comparator)?
        } else if self.accept("BETWEEN") {
            self.between(operand(subject)?)?
        } else if self.accept("IN") {
            Test::In(operand(subject)?, self.choices()?)
        } else if let Argument::Call(call) = subject {
            return function_test(call);
        } else {
            return Err(self.syntax_error());
        };
        self.operators += 1;
        Ok(test)
    }

    fn operand(&mut self) -> Result<Operand, Invalid> {
        operand(self.argument(0)?)
    }

    fn comparison(&mut self, subject: Operand, comparator: Comparator) -> Result<Test, Invalid> {
        let symbol = self.advance();
        let other = self.operand()?;
        check_distinct(symbol, &subject, &other)?;
        if !matches!(comparator, Comparator::Equal | Comparator::NotEqual) {
            check_types(symbol, &[&subject, &other], Value::is_ordered)?;
        }
        Ok(Test::Compare(subject, comparator, other))
    }

    fn between(&mut self, subject: Operand) -> Result<Test, Invalid> {
        let low = self.operand()?;
        self.require("AND")?;
        let high = self.operand()?;
        check_types("BETWEEN", &[&subject, &low, &high], Value::is_ordered)?;
        if let (Operand::Value(low), Operand::Value(high)) = (&low, &high) {
            let Some(order) = low.compare(high) else {
                return Err(Invalid::new("The BETWEEN operator requires same data type for lower and upper bounds"));
            };
            if order.is_gt() {
                return Err(Invalid::new(
                    "The BETWEEN operator requires upper bound to be greater than or equal to lower bound",
                ));
            }
        }
        Ok(Test::Between(subject, low, high))
    }

    fn choices(&mut self) -> Result<Vec<Operand>, Invalid> {
        self.require("(")?;
        let choices = self.list(Self::operand)?;
        self.require(")")?;
        let count = choices.len();
        if count > CHOICES_MAX {
            return Err(Invalid(format!(
                "The IN operator is provided with too many operands; number of operands: {count}"
            )));
        }
        Ok(choices)
    }
}

fn comparator(symbol: &str) -> Option<Comparator> {
    match symbol {
        "=" => Some(Comparator::Equal),
        "<>" => Some(Comparator::NotEqual),
        "<" => Some(Comparator::Less),
        "<=" => Some(Comparator::LessOrEqual),
        ">" => Some(Comparator::Greater),
        ">=" => Some(Comparator::GreaterOrEqual),
        _ => None,
    }
}

fn operand(argument: Argument<'_>) -> Result<Operand, Invalid> {
    let [subject] = match argument {
        Argument::Path(path) => return Ok(Operand::Path(path)),
        Argument::Value(value) => return Ok(Operand::Value(value)),
        Argument::Call(call) if call.function == "size" => call.into_arguments()?,
        Argument::Call(call) => return Err(refuse_function(call.function)),
    };
    match operand(subject)? {
        Operand::Path(path) => Ok(Operand::Size(path)),
        Operand::Value(value) => match size_of_value(&value) {
            Some(size) => Ok(Operand::Value(size.into())),
            None => Err(wrong_operand("size", value.type_name())),
        },
        Operand::Size(_) => Err(wrong_operand("size", "N")),
    }
}

fn function_test(call: Call<'_>) -> Result<Test, Invalid> {
    let function = call.function;
    if let "attribute_exists" | "attribute_not_exists" = function {
        let [subject] = call.into_arguments()?;
        let subject = Operand::Path(subject.into_path(function)?);
        return Ok(if function == "attribute_exists" { Test::Exists(subject) } else { Test::IsAbsent(subject) });
    }
    if !matches!(function, "attribute_type" | "begins_with" | "contains") {
        return Err(refuse_function(function));
    }
    let [subject, other] = call.into_arguments()?;
    let subject = operand(subject)?;
    let other = operand(other)?;
    check_distinct(function, &subject, &other)?;
    match function {
        "attribute_type" => Ok(Test::HasType(subject, type_name(&other)?)),
        "begins_with" => {
            check_types(function, &[&subject, &other], |value| value.as_bytes().is_some())?;
            Ok(Test::BeginsWith(subject, other))
        }
        _ => Ok(Test::Contains(subject, other)),
    }
}

fn type_name(operand: &Operand) -> Result<String, Invalid> {
    let all_types = || format!("{{{}}}", TYPE_NAMES.join(","));
    let Operand::Value(value) = operand else { return Err(wrong_operand("attribute_type", &all_types())) };
    match &**value {
        Value::String(name) if TYPE_NAMES.contains(&name.as_str()) => Ok(name.clone()),
        Value::String(name) => {
            Err(Invalid(format!("Invalid attribute type name found; type: {name}, valid types: {}", all_types())))
        }
        other => Err(wrong_operand("attribute_type", other.type_name())),
    }
}

/// A constant of an unsuitable type is an error, while such an attribute only makes the test false.
fn check_types(operator: &str, operands: &[&Operand], is_suitable: fn(&Value) -> bool) -> Result<(), Invalid> {
    operands.iter().try_for_each(|operand| match operand {
        Operand::Value(value) if !is_suitable(value) => Err(wrong_operand(operator, value.type_name())),
        _ => Ok(()),
    })
}

fn check_distinct(operator: &str, subject: &Operand, other: &Operand) -> Result<(), Invalid> {
    match subject {
        Operand::Path(path) if subject == other => Err(Invalid(format!(
            "The first operand must be distinct from the remaining operands for this operator or function; \
             operator: {operator}, first operand: {path}"
        ))),
        _ => Ok(()),
    }
}

fn refuse_function(function: &str) -> Invalid {
    if UPDATE_FUNCTIONS.contains(&function) {
        return Invalid(format!("The function is not allowed in a condition expression; function: {function}"));
    }
    misplaced_function(function)
}
