//! The tokens of callers without a certificate.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, RwLock, Weak},
    thread,
    time::{Duration, Instant},
};

use actix_web::{dev::RequestHead, http::header::AUTHORIZATION};
use raft_actor_protocol::{
    certificates::{CallerRole, CredentialError},
    tokens::KnownTokens,
};

use crate::common::log_limit::LogLimit;

const LOG_TARGET: &str = "raft_net_http::tokens";

/// How often to look for changes of a file with certificates or tokens.
pub(crate) const CHECK_EVERY: Duration = Duration::from_secs(10);

/// The tokens with which callers prove who they are, if they have no certificate. Clones share them.
///
/// The file contains the line that `raftctl token new` prints, for each token. Changes take effect while the
/// node runs: a thread reads the file every 10 s. If the new content is not valid, the node keeps the old
/// tokens, and logs the reason.
#[derive(Clone)]
pub struct Tokens(Arc<Shared>);

struct Shared {
    file: PathBuf,
    known: RwLock<KnownTokens>,
    log_limit: Mutex<LogLimit>,
}

/// The result of checking the token of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// The request has no token.
    Missing,
    /// This node does not know the token.
    Unknown,
    /// The token belongs to a caller with this role.
    Known(CallerRole),
}

impl Tokens {
    /// Reads the tokens from a file.
    ///
    /// # Errors
    ///
    /// The file can't be read, or a line is not valid.
    pub fn load(file: impl AsRef<Path>) -> Result<Tokens, CredentialError> {
        let file = file.as_ref().to_owned();
        let known = RwLock::new(read(&file)?);
        let shared = Arc::new(Shared { file, known, log_limit: Mutex::default() });
        let watched = Arc::downgrade(&shared);
        let thread = thread::Builder::new().name("tokens".to_owned()).spawn(move || watch(&watched));
        thread.map_err(|error| CredentialError {
            file: shared.file.display().to_string(),
            reason: format!("cannot start the thread that looks for new tokens: {error}"),
        })?;
        Ok(Tokens(shared))
    }

    /// Uses the content of the file if it has changed, and returns whether it has. This also happens
    /// automatically, every 10 s.
    ///
    /// # Errors
    ///
    /// The same as [`Tokens::load`]. The node then keeps the old tokens.
    pub fn reload(&self) -> Result<bool, CredentialError> {
        let new = read(&self.0.file)?;
        let mut known = self.0.known.write().unwrap_or_else(PoisonError::into_inner);
        let has_changed = *known != new;
        *known = new;
        Ok(has_changed)
    }

    /// Returns what the token of a request proves.
    pub(crate) fn check(&self, request: &RequestHead) -> Token {
        let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let words = header.and_then(|value| value.split_once(' '));
        let Some((_, token)) = words.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) else {
            return Token::Missing;
        };
        let known = self.0.known.read().unwrap_or_else(PoisonError::into_inner);
        match known.role_of(token.trim()) {
            Some(role) => Token::Known(role),
            None => {
                let limit = &self.0.log_limit;
                if limit.lock().unwrap_or_else(PoisonError::into_inner).allows(Instant::now()) {
                    tracing::warn!(
                        target: LOG_TARGET,
                        address = ?request.peer_addr, "a caller uses an unknown token"
                    );
                }
                Token::Unknown
            }
        }
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tokens({})", self.0.file.display())
    }
}

fn read(file: &Path) -> Result<KnownTokens, CredentialError> {
    let known = fs::read_to_string(file).map_err(|error| error.to_string());
    let known = known.and_then(|text| KnownTokens::parse(&text));
    known.map_err(|reason| CredentialError { file: file.display().to_string(), reason })
}

/// Looks for new tokens until the node no longer uses them.
fn watch(shared: &Weak<Shared>) {
    let mut last_error = None;
    loop {
        thread::sleep(CHECK_EVERY);
        let Some(tokens) = shared.upgrade().map(Tokens) else { return };
        let error = match tokens.reload() {
            Ok(false) => None,
            Ok(true) => {
                tracing::info!(target: LOG_TARGET, file = %tokens.0.file.display(), "uses new tokens");
                None
            }
            Err(error) => Some(error),
        };
        // Log each error once.
        if let Some(error) = error.as_ref().filter(|error| last_error.as_ref() != Some(*error)) {
            tracing::warn!(target: LOG_TARGET, "keeps the old tokens: {error}");
        }
        last_error = error;
    }
}
