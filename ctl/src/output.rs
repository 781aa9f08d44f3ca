//! Prints tables for people and JSON for programs.

use std::io::{self, Write as _};

use anyhow::Result;
use serde_json::Value;

use crate::args::Format;

/// What a shell reports for a program that a closed pipe has ended.
const CLOSED_PIPE_STATUS: i32 = 128 + libc::SIGPIPE;

/// As `println!`, which panics if the output is closed or full.
macro_rules! print_line {
    () => { $crate::output::print_text(format_args!("\n")) };
    ($($words:tt)*) => { $crate::output::print_text(format_args!("{}\n", format_args!($($words)*))) };
}
pub(crate) use print_line;

/// Ends the process if the text cannot be written: quietly if its reader has ended, as in `holdfast … | head`.
pub fn print_text(text: std::fmt::Arguments<'_>) {
    let mut output = io::stdout().lock();
    match output.write_fmt(text).and_then(|()| output.flush()) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(CLOSED_PIPE_STATUS),
        Err(error) => {
            print_error(&format!("failed to write the output: {error}"));
            std::process::exit(1)
        }
    }
}

pub fn print_error(message: &str) {
    // There is no other place to report it.
    _ = writeln!(io::stderr(), "holdfast: {message}");
}

pub fn print_json(value: &Value) -> Result<()> {
    print_line!("{}", serde_json::to_string_pretty(value)?);
    Ok(())
}

/// Prints the result of a command, as text or as JSON.
pub fn print_result(format: Format, message: &str, value: &Value) -> Result<()> {
    if format.json {
        return print_json(value);
    }
    print_line!("{message}");
    Ok(())
}

/// Prints a table whose columns are as wide as their longest cell.
pub fn print_table(head: &[&str], rows: &[Vec<String>]) {
    let mut widths: Vec<usize> = head.iter().map(|cell| cell.len()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let line = |cells: Vec<&str>| {
        let cells = cells.into_iter().map(printable);
        let padded: Vec<String> = cells.zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        print_line!("{}", padded.join("  ").trim_end());
    };
    line(head.to_vec());
    for row in rows {
        line(row.iter().map(String::as_str).collect());
    }
}

/// Escapes control characters, because a terminal would execute those that somebody put into a name.
fn printable(cell: &str) -> String {
    let shown =
        |letter: char| if letter.is_control() { letter.escape_default().to_string() } else { letter.to_string() };
    cell.chars().map(shown).collect()
}
