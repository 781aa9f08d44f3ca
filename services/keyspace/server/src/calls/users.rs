//! The calls that hash or compare a password. A keyspace does that on one thread at a time.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use holdfast_wire_etcd::{Error, pb};

use crate::client::{Client, in_time};
use crate::token;

/// etcd's default.
const COST: u32 = 10;
/// A comparison takes a second at this cost, and twice as long with each further step.
const COST_MAX: u32 = 14;
const PASSWORD_BYTES_MAX: usize = 72;

pub(super) async fn authenticate(
    client: &Client,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Error> {
    let pb::AuthenticateRequest { name, password } = request;
    let (header, stored) = client.read(|store| Ok((store.header(), store.password(&name)?))).await?;
    let matches = move || usable(&stored.hash).is_some_and(|hash| bcrypt::verify(password, hash).unwrap_or(false));
    if !compute(client, matches).await? {
        return Err(Error::AuthenticationFailed);
    }
    let token = token::issue(&client.keyspace.settings().token_key, &name, stored.auth_revision, token::wall_clock());
    Ok(pb::AuthenticateResponse { header, token })
}

pub(super) async fn add(client: &Client, request: pb::UserAddRequest) -> Result<pb::HeaderResponse, Error> {
    let has_password = !request.options.is_some_and(|options| options.no_password);
    let hash =
        if has_password { hash(client, request.password, &request.hashed_password).await? } else { Bytes::new() };
    client.write(|store, _| store.add_user(&request.name, hash.clone())).await
}

pub(super) async fn change_password(
    client: &Client,
    request: pb::UserChangePasswordRequest,
) -> Result<pb::HeaderResponse, Error> {
    // As in etcd, an empty password locks the user out.
    let has_password = !(request.password.is_empty() && request.hashed_password.is_empty());
    let hash =
        if has_password { hash(client, request.password, &request.hashed_password).await? } else { Bytes::new() };
    client.write(|store, _| store.change_password(&request.name, hash.clone())).await
}

async fn hash(client: &Client, password: String, hashed_password: &str) -> Result<Bytes, Error> {
    client.read(|store| store.check_root()).await?;
    if password.is_empty() && !hashed_password.is_empty() {
        let hash = BASE64_STANDARD.decode(hashed_password).ok().filter(|hash| usable(hash).is_some());
        let invalid = || {
            Error::Invalid(format!(
                "hashedPassword has to be a hash of bcrypt with a cost of at most {COST_MAX}, in base64"
            ))
        };
        return hash.map(Bytes::from).ok_or_else(invalid);
    }
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(Error::Invalid(format!("a password has at most {PASSWORD_BYTES_MAX} bytes")));
    }
    let hash = compute(client, move || bcrypt::hash(password, COST)).await?;
    hash.map(Bytes::from).map_err(|error| Error::Invalid(format!("cannot hash the password: {error}")))
}

fn usable(hash: &[u8]) -> Option<&str> {
    let hash = std::str::from_utf8(hash).ok()?;
    hash.parse::<bcrypt::HashParts>().is_ok_and(|parts| parts.get_cost() <= COST_MAX).then_some(hash)
}

async fn compute<T: Send + 'static>(client: &Client, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    let turn = in_time(Arc::clone(&client.keyspace.hashing).acquire_owned()).await?;
    tokio::task::spawn_blocking(move || (work(), drop(turn)).0).await.map_err(|_| Error::Timeout)
}
