//! Refuses a secret in an argument before any message can repeat it.

use std::ffi::OsString;

use holdfast_encryption_cipher::UserKey;

/// The variables that stand for arguments which may get a secret by mistake.
const VARIABLES: [&str; 3] = ["HOLDFAST_BACKUP_KEY_FILE", "HOLDFAST_BACKUP_STORE", "HOLDFAST_WRAPPING_KEY"];

pub fn refusal(
    arguments: impl Iterator<Item = OsString>,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Option<String> {
    let arguments = arguments.enumerate().map(|(number, value)| (format!("argument {number}"), value));
    let variables = variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    let mut inputs = arguments.chain(variables.filter(|(name, _)| VARIABLES.contains(&name.as_str())));
    inputs.find_map(|(name, value)| {
        let value = value.to_string_lossy();
        if UserKey::is_in(&value) {
            Some(format!("{name} is a key itself; give the path of a file with the key, or the name that ends the key"))
        } else if has_password(value.trim_prefix("--store=")) {
            Some(format!(
                "{name} is an address with a password; credentials belong in variables such as AWS_SECRET_ACCESS_KEY"
            ))
        } else {
            None
        }
    })
}

/// A secret key of S3 may contain slashes.
fn has_password(address: &str) -> bool {
    let Some((scheme, rest)) = address.trim().split_once("://") else { return false };
    let user = rest.rsplit_once('@').and_then(|(credentials, _)| credentials.split_once(':'));
    scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()) && user.is_some_and(|(user, _)| !user.contains('/'))
}
