//! The tokens of callers without a certificate.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use actix_web::{dev::RequestHead, http::header::AUTHORIZATION};
use parking_lot::Mutex;
use raft_actor_protocol::{
    certificates::{CallerRole, CredentialError},
    internal::at,
    tokens::KnownTokens,
};
use rustix::io::Errno;
use tokio::sync::watch::{Receiver, Sender};

use crate::common::{
    log_limit::LogLimit,
    next_start::{NextStart, Outlook},
};

/// How often to read the file, and how long an editor has to finish writing it.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The tokens with which callers prove who they are, if they have no certificate. Clones share them.
///
/// The file contains the line that `raftctl token new` prints, for each token. Changes take effect while the
/// node runs, after about 2 s. If a token is deleted or gets a lower role, its open requests and streams end.
#[derive(Clone)]
pub struct Tokens(Arc<Shared>);

struct Shared {
    file: PathBuf,
    known: Sender<KnownTokens>,
    /// Held during a reload, so that older content never replaces newer content.
    reloading: Mutex<()>,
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

/// The role that a token had at the beginning of a request.
#[derive(Clone)]
pub(crate) struct Grant {
    pub(crate) role: CallerRole,
    token: Arc<str>,
    known: Receiver<KnownTokens>,
}

impl Grant {
    /// Waits until the token is deleted, or has a lower role.
    pub(crate) async fn revoked(mut self) {
        while self.known.changed().await.is_ok() {
            if self.known.borrow_and_update().role_of(&self.token) < Some(self.role) {
                return;
            }
        }
        // The server is shutting down, and lets its requests finish.
        std::future::pending().await
    }
}

impl Tokens {
    /// Reads the tokens from a file.
    ///
    /// # Errors
    ///
    /// The file can't be read, or a line is not valid.
    pub fn load(file: impl AsRef<Path>) -> Result<Tokens, CredentialError> {
        let file = file.as_ref().to_owned();
        let known: Sender<KnownTokens> = match read(&file, &KnownTokens::default()) {
            (known, None) => Sender::new(known),
            (_, Some(error)) => return Err(error),
        };
        let shared =
            Arc::new(Shared { file, known, reloading: Mutex::default(), log_limit: Mutex::default() });
        let watched = Arc::downgrade(&shared);
        let thread = thread::Builder::new().name("tokens".to_owned()).spawn(move || watch(&watched));
        let cannot_start = |error| format!("cannot start the thread that looks for new tokens: {error}");
        thread.map_err(cannot_start).map_err(at(&shared.file))?;
        Ok(Tokens(shared))
    }

    /// Uses the content of the file if it has changed, and returns whether it has. This also happens
    /// automatically.
    ///
    /// # Errors
    ///
    /// The same as [`Tokens::load`]. The valid lines take effect nevertheless. If the file can't be read, no
    /// token is valid.
    pub fn reload(&self) -> Result<bool, CredentialError> {
        let _reloading = self.0.reloading.lock();
        let old: KnownTokens = self.0.known.borrow().clone();
        let (new, error) = read(&self.0.file, &old);
        let has_changed: bool = new != old;
        if has_changed {
            self.0.known.send_replace(new);
        }
        error.map_or(Ok(has_changed), Err)
    }

    /// Returns what the token of a request proves, and the grant of a known token.
    pub(crate) fn check(&self, request: &RequestHead) -> (Token, Option<Grant>) {
        let found = self.find(request);
        if found.0 == Token::Unknown && self.0.log_limit.lock().allows(Instant::now()) {
            let address = request.peer_addr;
            tracing::warn!(?address, "a caller uses an unknown token");
        }
        found
    }

    /// Does the same as [`Tokens::check`] for a token that may belong to the application's login.
    pub(crate) fn find(&self, request: &RequestHead) -> (Token, Option<Grant>) {
        let Some(token) = bearer(request) else { return (Token::Missing, None) };
        // Subscribe first, so that the grant misses no change.
        let known: Receiver<KnownTokens> = self.0.known.subscribe();
        let role: Option<CallerRole> = known.borrow().role_of(token.trim());
        match role {
            Some(role) => (Token::Known(role), Some(Grant { role, token: token.trim().into(), known })),
            None => (Token::Unknown, None),
        }
    }
}

impl NextStart for Tokens {
    fn outlook(&self) -> Outlook {
        let error = read(&self.0.file, &KnownTokens::default()).1;
        Outlook { obstacles: Vec::from_iter(error.map(|it| it.to_string())), notices: Vec::new() }
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tokens({})", self.0.file.display())
    }
}

/// Returns the token that a request claims to have.
pub(crate) fn bearer(request: &RequestHead) -> Option<&str> {
    let (scheme, token) = request.headers().get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

/// Returns the tokens that replace `old`, and what is wrong with the file.
fn read(file: &Path, old: &KnownTokens) -> (KnownTokens, Option<CredentialError>) {
    let (known, error): (KnownTokens, Option<String>) = match fs::read(file) {
        Ok(bytes) => old.updated(&bytes),
        // A flood of connections that uses up all descriptors must not revoke all tokens.
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
            (old.clone(), Some(error.to_string()))
        }
        Err(error) => (KnownTokens::default(), Some(format!("{error}; no token is valid without this file"))),
    };
    (known, error.map(at(file)))
}

/// Looks for new tokens until the node no longer uses them.
fn watch(shared: &Weak<Shared>) {
    let mut last_error: Option<CredentialError> = None;
    loop {
        thread::sleep(READ_INTERVAL);
        let Some(tokens) = shared.upgrade().map(Tokens) else { return };
        let old: KnownTokens = tokens.0.known.borrow().clone();
        let (new, error) = read(&tokens.0.file, &old);
        if new == old && error == last_error {
            continue;
        }
        // An editor may have just truncated or renamed the file. That must not end all streams.
        thread::sleep(READ_INTERVAL);
        last_error = tokens.reload().err();
        if *tokens.0.known.borrow() != old {
            tracing::info!(file = %tokens.0.file.display(), "uses new tokens");
        }
        if let Some(error) = &last_error {
            tracing::warn!("cannot load all tokens: {error}");
        }
    }
}
