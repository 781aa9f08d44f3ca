//! The generated parts of the pages in `docs/reference`.
//!
//! A page has prose, which people write, and parts that tests generate from the code that they describe. A part is
//! between two comments, which a browser does not show:
//!
//! ```text
//! <!-- generated: NAME -->
//! <!-- end: NAME -->
//! ```
//!
//! The test that generates a part passes it to [`check`], which fails if the page has another text. With the
//! environment variable `REWRITE`, it writes the part into the page instead.

mod markdown;
mod metrics;

use std::env;
use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::path::Path;

pub use markdown::{Table, wrap};
pub use metrics::metrics;

/// Compares the part of a page in `docs/reference` with its generated text, or replaces it if `REWRITE` is set.
///
/// # Panics
/// The part is outdated, or the page does not have it.
pub fn check(page: &str, part: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference").join(page);
    let rewrite = env::var_os("REWRITE").is_some();
    let mut file = File::options().read(true).write(rewrite).open(&path).expect("the page exists");
    if rewrite {
        // Tests of several crates write their parts of a page at the same time.
        file.lock().expect("a file can be locked");
    }
    let mut text = String::new();
    file.read_to_string(&mut text).expect("the page is readable");
    let expected = replaced(&text, part, generated)
        .unwrap_or_else(|| panic!("docs/reference/{page} needs the lines {:?} and {:?}", begin(part), end(part)));
    if text == expected {
        return;
    }
    assert!(
        rewrite,
        "the part {part:?} of docs/reference/{page} is outdated: run this test with REWRITE=1 and review the difference"
    );
    // The page is not emptied first, because another test may read its title now.
    file.rewind().and_then(|()| file.write_all(expected.as_bytes())).expect("the page is writable");
    file.set_len(expected.len() as u64).expect("the page can become shorter");
}

fn begin(part: &str) -> String {
    format!("<!-- generated: {part} -->\n")
}

fn end(part: &str) -> String {
    format!("<!-- end: {part} -->\n")
}

/// The page with this text in the part; `None` if it does not have the part.
fn replaced(page: &str, part: &str, generated: &str) -> Option<String> {
    let (before, rest) = page.split_once(&begin(part))?;
    let (_, after) = rest.split_once(&end(part))?;
    let (begin, end, generated) = (begin(part), end(part), generated.trim());
    Some(format!("{before}{begin}\n{generated}\n\n{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_part_is_replaced() {
        let page = "# A\n<!-- generated: x -->\nold\n<!-- end: x -->\nprose\n<!-- generated: y -->\n<!-- end: y -->\n";
        let expected =
            "# A\n<!-- generated: x -->\n\nnew\n\n<!-- end: x -->\nprose\n<!-- generated: y -->\n<!-- end: y -->\n";
        assert_eq!(replaced(page, "x", "new\n").as_deref(), Some(expected));
        assert_eq!(replaced(expected, "x", "new").as_deref(), Some(expected));
        assert_eq!(replaced(page, "z", "new"), None);
    }
}
