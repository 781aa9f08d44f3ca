//! Recognises text that is typed as a local path and meant as something else.

/// # Errors
/// Why a directory or file of this name would surprise its user.
pub fn check_local(path: &str) -> Result<(), &'static str> {
    let first = path.split('/').next().unwrap_or_default();
    if path.chars().any(char::is_control) {
        Err("it contains a control character")
    } else if first.starts_with('~') {
        Err("only a shell expands ~, so write the whole path")
    } else if first.contains(':') {
        Err("it has the form of an address on another host: mount that first, or begin a local name with ./")
    } else {
        Ok(())
    }
}
