//! The token of a user: `EXPIRY.REVISION.USER.SIGNATURE`, the last two in base64. The keyspace keeps no record of it, so
//! it outlasts a takeover.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use holdfast_keyspace_engine::Caller;
use ring::hmac;

const VALID_FOR: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) fn issue(key: &hmac::Key, user: &str, auth_revision: u64, now: Duration) -> String {
    let claims = format!("{}.{auth_revision}.{}", (now + VALID_FOR).as_secs(), BASE64.encode(user));
    format!("{claims}.{}", BASE64.encode(hmac::sign(key, claims.as_bytes())))
}

pub(crate) fn verify(key: &hmac::Key, token: &[u8], now: Duration) -> Caller {
    let verified = || {
        let token = std::str::from_utf8(token).ok()?;
        let (claims, signature) = token.trim_prefix("Bearer ").rsplit_once('.')?;
        hmac::verify(key, claims.as_bytes(), &BASE64.decode(signature).ok()?).ok()?;
        let mut fields = claims.split('.');
        fields.next()?.parse::<u64>().ok().filter(|expiry| now.as_secs() < *expiry)?;
        let auth_revision = fields.next()?.parse().ok()?;
        Some(Caller::Token { user: String::from_utf8(BASE64.decode(fields.next()?).ok()?).ok()?, auth_revision })
    };
    verified().unwrap_or(Caller::InvalidToken)
}

pub(crate) fn wall_clock() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_void_if_it_is_changed_expired_or_of_another_keyspace() {
        let (key, now) = (hmac::Key::new(hmac::HMAC_SHA256, b"one"), Duration::from_secs(100));
        let token = issue(&key, "a.b", 7, now);
        assert_eq!(verify(&key, token.as_bytes(), now), Caller::Token { user: "a.b".into(), auth_revision: 7 });
        assert_eq!(verify(&key, token.replacen(".7.", ".8.", 1).as_bytes(), now), Caller::InvalidToken);
        assert_eq!(verify(&key, token.as_bytes(), now + VALID_FOR), Caller::InvalidToken);
        assert_eq!(verify(&hmac::Key::new(hmac::HMAC_SHA256, b"two"), token.as_bytes(), now), Caller::InvalidToken);
    }
}
