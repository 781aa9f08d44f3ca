//! [`Table`]: rows that are shown in a page, and exported as CSV.

use std::time::SystemTime;

use holdfast_types::units::format_size;
use maud::{Markup, html};

use super::parts;
use crate::severity::Severity;

pub struct Table {
    /// Ends its address below `/export`, without `.csv`.
    pub name: &'static str,
    pub columns: Vec<Column>,
    pub rows: Vec<Vec<Cell>>,
}

pub struct Column {
    title: &'static str,
    /// Left out on a phone.
    is_minor: bool,
}

pub enum Cell {
    Text(String),
    /// A text and its address.
    Link(String, String),
    Badge(Severity, &'static str),
    Number(u64),
    Size(u64),
    /// Used and total bytes; a total of zero means no limit. The export has the used bytes.
    Usage(u64, u64),
    /// Done and total bytes. The export has the former.
    Progress(u64, u64),
    Time(SystemTime),
    /// Not exported.
    Actions(Markup),
    Empty,
}

/// The title of the column of [`Cell::Actions`].
pub const ACTIONS: &str = "Actions";

pub fn major(title: &'static str) -> Column {
    Column { title, is_minor: false }
}

pub fn minor(title: &'static str) -> Column {
    Column { title, is_minor: true }
}

impl Cell {
    pub fn text(text: impl Into<String>) -> Cell {
        Some(text.into()).filter(|text| !text.is_empty()).map_or(Cell::Empty, Cell::Text)
    }

    fn html(&self) -> Markup {
        match self {
            Cell::Text(text) => html! { (text) },
            Cell::Link(text, address) => html! { a href=(address) { (text) } },
            Cell::Badge(severity, word) => parts::badge(*severity, word),
            Cell::Number(number) => html! { (number) },
            Cell::Size(bytes) | Cell::Usage(bytes, 0) => html! { (format_size(*bytes)) },
            Cell::Usage(used, total) => parts::usage(*used, *total),
            Cell::Progress(done, total) => html! {
                span.usage { (parts::bar(done * 100 / total.max(&1))) span { (format_size(*done)) " of " (format_size(*total)) } }
            },
            Cell::Time(time) => parts::time(*time),
            Cell::Actions(links) => html! { div.actions { (links) } },
            Cell::Empty => html! { span.muted { "–" } },
        }
    }

    fn exported(&self) -> String {
        match self {
            Cell::Text(text) | Cell::Link(text, _) => as_text(text),
            Cell::Badge(_, word) => as_text(word),
            Cell::Number(number) | Cell::Size(number) | Cell::Usage(number, _) | Cell::Progress(number, _) => {
                number.to_string()
            }
            Cell::Time(time) => parts::utc(*time),
            Cell::Actions(_) | Cell::Empty => String::new(),
        }
    }
}

impl Table {
    /// `head` renders the title of a column.
    pub fn html_with(&self, head: impl Fn(&'static str) -> Markup) -> Markup {
        html! {
            table id=(self.name) {
                thead { tr { @for column in &self.columns { th.minor[column.is_minor] scope="col" { (head(column.title)) } } } }
                tbody {
                    @for row in &self.rows {
                        tr {
                            @for (cell, column) in row.iter().zip(&self.columns) {
                                td.minor[column.is_minor] data-title=(column.title) { (cell.html()) }
                            }
                        }
                    }
                }
            }
        }
    }

    /// A section with a heading and a link to the export. `none` is shown if there are no rows.
    pub fn section(&self, heading: &str, none: &str) -> Markup {
        html! {
            section.card {
                header {
                    h2 { (heading) }
                    @if !self.rows.is_empty() { a href={ "/export/" (self.name) ".csv" } { "CSV" span.unseen { " of " (heading) } } }
                }
                @if self.rows.is_empty() { p.muted { (none) } } @else { (self.html_with(|title| html! { (title) })) }
            }
        }
    }

    /// As in RFC 4180, after a byte order mark, without which spreadsheets do not read UTF-8.
    pub fn csv(&self) -> String {
        let count = self.columns.iter().filter(|column| column.title != ACTIONS).count();
        let line = |cells: Vec<String>| cells[..count].join(",") + "\r\n";
        let head = line(self.columns.iter().map(|column| as_text(column.title)).collect());
        let rows = self.rows.iter().map(|row| line(row.iter().map(Cell::exported).collect()));
        ["\u{feff}".to_owned(), head].into_iter().chain(rows).collect()
    }
}

/// Quotes a text, and puts an apostrophe before what a spreadsheet would take for a formula. In many countries a cell also
/// begins after a semicolon.
fn as_text(text: &str) -> String {
    let (mut quoted, mut begins_cell) = (String::from('"'), true);
    for letter in text.chars() {
        if begins_cell && "=+-@＝＋－＠".contains(letter) {
            quoted.push('\'');
        }
        if letter == '"' {
            quoted.push('"');
        }
        quoted.push(letter);
        begins_cell = ";\t\r\n".contains(letter) || (begins_cell && (letter.is_whitespace() || letter == '"'));
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_becomes_a_formula_or_a_further_cell() {
        for (text, exported) in [
            ("a-b", r#""a-b""#),
            ("=1+1", r#""'=1+1""#),
            (" \t@x", "\" \t'@x\""),
            ("a;-1", r#""a;'-1""#),
            (r#"a",b"#, r#""a"",b""#),
        ] {
            let rows = vec![vec![Cell::text(text), Cell::Size(2048), Cell::Actions(html! { "x" })]];
            let table = Table { name: "", columns: vec![major("Name"), major("Size"), major(ACTIONS)], rows };
            assert_eq!(table.csv(), format!("\u{feff}\"Name\",\"Size\"\r\n{exported},2048\r\n"));
        }
    }
}
