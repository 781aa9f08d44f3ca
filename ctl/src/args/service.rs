//! Arguments that follow from the table of the kinds of services.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command, Error, FromArgMatches, Subcommand};
use holdfast_service_names::Kind;

const NAME: &str = "NAME";

/// A subcommand of `explain` for each kind.
pub struct ExplainedService {
    pub kind: Kind,
    pub name: String,
}

impl FromArgMatches for ExplainedService {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ExplainedService, Error> {
        let service = matches.subcommand().and_then(|(word, arguments)| {
            Some(ExplainedService { kind: Kind::of_command(word)?, name: arguments.get_one(NAME).cloned()? })
        });
        service.ok_or_else(|| Error::new(ErrorKind::InvalidSubcommand))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = ExplainedService::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Subcommand for ExplainedService {
    fn augment_subcommands(command: Command) -> Command {
        command.subcommands(Kind::ALL.map(|kind| {
            let name = Arg::new(NAME).value_name(NAME).required(true).help(format!("Name of the {}", kind.noun()));
            Command::new(kind.command())
                .about(format!("Explain the state of one {} and of its volumes", kind.noun()))
                .arg(name)
        }))
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        ExplainedService::augment_subcommands(command)
    }

    fn has_subcommand(word: &str) -> bool {
        Kind::of_command(word).is_some()
    }
}

/// By the command of its servers, or by its own.
pub fn kind() -> impl TypedValueParser<Value = Kind> {
    let value = |kind: Kind| PossibleValue::new(kind.server_command()).alias(kind.command());
    PossibleValuesParser::new(Kind::ALL.map(value)).map(move |word| {
        Kind::ALL.into_iter().find(|kind| value(*kind).matches(&word, true)).expect("the parser has accepted it")
    })
}
