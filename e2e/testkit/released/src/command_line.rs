//! The names of a command line.

use clap::{Arg, ArgAction, Command};

use crate::names::{Names, REQUIRED};

/// Commands and their arguments, including hidden ones and aliases. Positional arguments are named by their number,
/// because the name in the help text is not part of the interface.
pub fn command_line(command: &Command) -> Names {
    let mut names = Names::default();
    add_command(&mut names, command.get_name(), command);
    names
}

fn add_command(names: &mut Names, path: &str, command: &Command) {
    names.add(path, "");
    for (index, argument) in command.get_positionals().enumerate() {
        names.add(format!("{path} <{}>", index + 1), facts(argument));
    }
    for argument in command.get_arguments() {
        let long = argument.get_long().into_iter().chain(argument.get_all_aliases().into_iter().flatten());
        for long in long {
            names.add(format!("{path} --{long}"), facts(argument));
        }
        let short = argument.get_short().into_iter().chain(argument.get_all_short_aliases().into_iter().flatten());
        for short in short {
            names.add(format!("{path} -{short}"), facts(argument));
        }
    }
    for subcommand in command.get_subcommands() {
        for name in std::iter::once(subcommand.get_name()).chain(subcommand.get_all_aliases()) {
            add_command(names, &format!("{path} {name}"), subcommand);
        }
    }
}

fn facts(argument: &Arg) -> String {
    let mut facts = Vec::new();
    facts.push(if argument.get_action().takes_values() { "value" } else { "flag" }.to_owned());
    if matches!(argument.get_action(), ArgAction::Append) {
        facts.push("repeatable".to_owned());
    }
    if let Some(delimiter) = argument.get_value_delimiter() {
        facts.push(format!("separator={delimiter}"));
    }
    if argument.is_required_set() {
        facts.push(REQUIRED.to_owned());
    }
    if argument.is_global_set() {
        facts.push("global".to_owned());
    }
    facts.extend(argument.get_env().map(|variable| format!("env={}", variable.to_string_lossy())));
    if argument.get_action().takes_values() {
        facts.extend(argument.get_possible_values().iter().map(|value| format!("={}", value.get_name())));
    }
    facts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_aliases_are_names_too() {
        let size = Arg::new("size").long("size").alias("bytes").required(true).env("SIZE");
        let kind = Arg::new("kind").value_parser(["a", "b"]);
        let create = Command::new("create").alias("make").args([size, kind]);
        let text = command_line(&Command::new("p").subcommand(create)).text();
        let expected = "\
p
p create
p create --bytes: env=SIZE required value
p create --size: env=SIZE required value
p create <1>: =a =b value
p make
p make --bytes: env=SIZE required value
p make --size: env=SIZE required value
p make <1>: =a =b value
";
        assert_eq!(text, expected);
    }
}
