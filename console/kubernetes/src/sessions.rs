//! [`Sessions`]: the users who are logged in. A cookie has a random number, and the token stays in this process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_console_server::Denial;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, UserInfo};
use kube::api::PostParams;
use kube::config::AuthInfo;
use kube::{Api, Client, Config};
use parking_lot::Mutex;

use crate::rights::Right;

/// How long an answer of the API server about a token or a right is used for pages. An action asks again.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(10);
/// A refusal is used for longer, because a user of one namespace gets one for each of the others.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(30);
const IDLE_MAX: Duration = Duration::from_secs(12 * 3600);
/// A further login ends the session that was used longest ago: of the same user, or of all.
const OF_USER_MAX: usize = 16;
const SESSIONS_MAX: usize = 1000;

pub struct Sessions {
    /// That of the console's ServiceAccount.
    client: Client,
    config: Config,
    /// By the value of the cookie, each with the time of its last use.
    open: Mutex<BTreeMap<String, (Instant, Arc<Session>)>>,
}

pub struct Session {
    pub name: String,
    /// It has the user's token.
    pub client: Client,
    token: String,
    reviewed: Mutex<(Instant, UserInfo)>,
    /// Each with the end of its use.
    rights: Mutex<BTreeMap<Right, (Instant, bool)>>,
}

impl Sessions {
    pub fn new(client: Client, config: Config) -> Sessions {
        Sessions { client, config, open: Mutex::default() }
    }

    /// Returns the value of the cookie.
    pub async fn open(&self, token: &str) -> Result<String, Denial> {
        let user = self.review(token).await?;
        let mut config = self.config.clone();
        config.auth_info = AuthInfo { token: Some(token.to_owned().into()), ..AuthInfo::default() };
        let client = Client::try_from(config).map_err(unchecked)?;
        let (name, now) = (user.username.clone().unwrap_or_default(), Instant::now());
        let mut number = [0; 32];
        getrandom::fill(&mut number).map_err(unchecked)?;
        let mut open = self.open.lock();
        let own = open.values().filter(|(_, session)| session.name == name).count();
        if own >= OF_USER_MAX || open.len() >= SESSIONS_MAX {
            let candidates = open.iter().filter(|(_, (_, session))| own < OF_USER_MAX || session.name == name);
            let oldest = candidates.min_by_key(|(_, (used_at, _))| *used_at).map(|(key, _)| key.clone());
            open.remove(&oldest.unwrap_or_default());
        }
        tracing::info!(user = name, "logged in");
        let session = Session {
            name,
            client,
            token: token.to_owned(),
            reviewed: Mutex::new((now, user)),
            rights: Mutex::default(),
        };
        open.insert(hex::encode(number), (now, Arc::new(session)));
        Ok(hex::encode(number))
    }

    pub fn close(&self, cookie: &str) {
        self.open.lock().remove(cookie);
    }

    /// Checks the token again if that was not done lately.
    pub async fn get(&self, cookie: &str) -> Result<Arc<Session>, Denial> {
        let session = {
            let mut open = self.open.lock();
            open.retain(|_, (used_at, _)| used_at.elapsed() < IDLE_MAX);
            let (used_at, session) =
                open.get_mut(cookie).ok_or_else(|| Denial::Unknown("your session has ended".to_owned()))?;
            *used_at = Instant::now();
            Arc::clone(session)
        };
        if session.reviewed.lock().0.elapsed() > ANSWER_AGE_MAX {
            self.review_again(cookie, &session).await?;
        }
        Ok(session)
    }

    /// The answer may be some seconds old.
    pub async fn has(&self, session: &Session, right: Right) -> Result<bool, Denial> {
        let known = session.rights.lock().get(&right).copied();
        match known.filter(|(until, _)| Instant::now() < *until) {
            Some((_, is_granted)) => Ok(is_granted),
            None => self.ask(session, right).await,
        }
    }

    /// Checks the token and the right now.
    pub async fn has_now(&self, cookie: &str, right: Right) -> Result<Option<Arc<Session>>, Denial> {
        let session = self.get(cookie).await?;
        self.review_again(cookie, &session).await?;
        Ok(self.ask(&session, right).await?.then_some(session))
    }

    async fn ask(&self, session: &Session, right: Right) -> Result<bool, Denial> {
        let user = session.reviewed.lock().1.clone();
        let is_granted = right.is_granted(self.client.clone(), &user).await.map_err(unchecked)?;
        let now = Instant::now();
        let mut rights = session.rights.lock();
        rights.retain(|_, (until, _)| now < *until);
        rights.insert(right, (now + if is_granted { ANSWER_AGE_MAX } else { REFUSAL_AGE_MAX }, is_granted));
        Ok(is_granted)
    }

    async fn review_again(&self, cookie: &str, session: &Session) -> Result<(), Denial> {
        let reviewed = self.review(&session.token).await;
        if matches!(reviewed, Err(Denial::Unknown(_))) {
            self.close(cookie);
        }
        *session.reviewed.lock() = (Instant::now(), reviewed?);
        Ok(())
    }

    async fn review(&self, token: &str) -> Result<UserInfo, Denial> {
        let refused = || Denial::Unknown("the API server does not accept this token; it may have expired".to_owned());
        if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(refused());
        }
        let spec = TokenReviewSpec { token: token.to_owned(), ..TokenReviewSpec::default() };
        let review = TokenReview { spec, ..TokenReview::default() };
        let review = Api::all(self.client.clone()).create(&PostParams::default(), &review).await.map_err(unchecked)?;
        review
            .status
            .filter(|status| status.authenticated == Some(true))
            .and_then(|status| status.user)
            .ok_or_else(refused)
    }
}

fn unchecked(error: impl std::fmt::Display) -> Denial {
    Denial::Unchecked(format!("the console cannot ask the API server of Kubernetes: {error}"))
}
