//! Splits a list, ordered by name, into pages. Pure.

/// Prefix of a token, before the name of the previous page's last entry; distinguishes this driver's tokens from other
/// text.
const TOKEN: &str = "after:";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageError {
    #[error("max_entries is negative")]
    Negative,
    #[error("invalid starting_token {0:?}: start again without one")]
    Token(String),
}

/// The token of the page that follows an entry.
pub fn token(last: &str) -> String {
    format!("{TOKEN}{last}")
}

/// The entry after which the page starts; `None`: it is the first page.
pub fn after(token: &str) -> Result<Option<&str>, PageError> {
    if token.is_empty() {
        return Ok(None);
    }
    token.strip_prefix(TOKEN).map(Some).ok_or_else(|| PageError::Token(token.chars().take(80).collect()))
}

/// The entries of one page, and the token of the next one; empty if there is none.
pub fn of<T>(
    mut entries: Vec<T>,
    name: impl Fn(&T) -> String,
    max: i32,
    starting_token: &str,
) -> Result<(Vec<T>, String), PageError> {
    let max = usize::try_from(max).map_err(|_| PageError::Negative)?;
    entries.sort_by_key(&name);
    if let Some(after) = after(starting_token)? {
        // This works also if that entry was deleted in the meantime.
        entries.retain(|entry| name(entry).as_str() > after);
    }
    if max == 0 || entries.len() <= max {
        return Ok((entries, String::new()));
    }
    entries.truncate(max);
    let next = entries.last().map(|last| token(&name(last))).unwrap_or_default();
    Ok((entries, next))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn pages_contain_every_entry_exactly_once() {
        let all = || ["c", "a", "d", "b"].map(str::to_owned).to_vec();
        let (first, next) = of(all(), String::clone, 3, "").unwrap();
        assert_eq!((first.join(""), next.as_str()), ("abc".to_owned(), "after:c"));
        let (rest, end) = of(all(), String::clone, 3, &next).unwrap();
        assert_eq!((rest.join(""), end.as_str()), ("d".to_owned(), ""));
        assert_eq!(of(all(), String::clone, 0, "").unwrap().0.len(), 4);
        assert_eq!(of(all(), String::clone, -1, "").err(), Some(PageError::Negative));
        assert_matches!(of(all(), String::clone, 0, "invalid-token"), Err(PageError::Token(_)));
    }
}
