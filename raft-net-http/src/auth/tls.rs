//! Connections with TLS. Both ends prove with a certificate who they are.

mod expiry;
mod names;
mod public;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Weak, atomic::Ordering},
    thread,
    time::{Duration, Instant, SystemTime},
};

use actix_web::rt::net::TcpStream;
use parking_lot::{Mutex, RwLock};
use raft_actor::{
    internal::Problem,
    transport::TransportError,
    types::{ClusterId, NodeId},
};
use raft_actor_protocol::{
    certificates::{Certificates, CredentialError, node_name},
    internal::at,
};
use rustls::{
    CertificateError as Invalid, ClientConfig, ExtendedKeyPurpose, ServerConfig,
    client::verify_server_cert_signed_by_trust_anchor,
    pki_types::{ServerName, UnixTime},
    server::{
        Acceptor, NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier,
    },
};
use tokio::{io::AsyncWriteExt, time::timeout};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, server::TlsStream};

use self::{names::Names, public::Public};
use crate::{
    auth::{caller::Caller, expiry::Expiry},
    common::{
        log_limit::LogLimit,
        stream::{Connection, CountingStream, unreachable},
        temporary::NOT_VALID_YET,
    },
};

/// How often to look for new certificates.
const CHECK_EVERY: Duration = Duration::from_secs(10);

/// How long a caller may take for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The certificates with which a node encrypts its connections, and proves who it is. Clones share them.
///
/// New certificates take effect while the node runs: a thread checks the files every 10 s. If the new files
/// are not valid, the node keeps the old certificates, and logs the reason. Afterwards, each link is opened
/// again.
#[derive(Clone)]
#[doc(alias = "mTLS")]
pub struct Tls(Arc<Shared>);

struct Shared {
    cluster: ClusterId,
    node: NodeId,
    folder: PathBuf,
    current: RwLock<Current>,
    public: RwLock<Option<Arc<Public>>>,
    log_limit: Mutex<LogLimit>,
    /// A link holds this lock while it is opened again.
    turn: tokio::sync::Mutex<()>,
}

/// The certificates that are in use.
#[derive(Clone)]
struct Current {
    /// Increases when the certificates are replaced.
    version: u64,
    expiry: Expiry,
    certificates: Arc<Certificates>,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Tls {
    /// Reads the certificates of a node from a folder that `raftctl certs new` has written, or that contains
    /// [the same files](raft_actor_protocol::certificates).
    ///
    /// # Errors
    ///
    /// A file can't be read, or the other nodes would reject the certificate: it is not valid now, or not
    /// for both servers and clients, or it belongs to another CA or another node.
    pub fn load(folder: impl AsRef<Path>, cluster: ClusterId, node: NodeId) -> Result<Tls, CredentialError> {
        let folder = folder.as_ref().to_owned();
        let current = Current::new(Certificates::read(&folder)?, 0, cluster, node);
        let current = RwLock::new(current.map_err(|error| invalid(&folder, error))?);
        let (log_limit, turn) = (Mutex::default(), tokio::sync::Mutex::default());
        let shared =
            Arc::new(Shared { cluster, node, folder, current, public: RwLock::default(), log_limit, turn });
        let watched = Arc::downgrade(&shared);
        let thread = thread::Builder::new().name("certificates".to_owned()).spawn(move || watch(&watched));
        let cannot_start =
            |error| format!("cannot start the thread that looks for new certificates: {error}");
        thread.map_err(cannot_start).map_err(at(&shared.folder))?;
        Ok(Tls(shared))
    }

    /// Uses the files in the folder if they have changed, and returns whether they have. This also happens
    /// automatically, every 10 s.
    ///
    /// # Errors
    ///
    /// The same as [`Tls::load`]. The node then keeps the old certificates.
    pub fn reload(&self) -> Result<bool, CredentialError> {
        let (own, public) = (self.reload_own(), self.reload_public());
        Ok(own? | public?)
    }

    /// Also presents the certificate in this directory, to callers that ask for one of its names.
    pub(crate) fn load_public(&self, folder: &Path) -> Result<(), CredentialError> {
        let public = Public::new(folder, Certificates::read_public(folder)?)?;
        *self.0.public.write() = Some(Arc::new(public));
        Ok(())
    }

    fn public(&self) -> Option<Arc<Public>> {
        self.0.public.read().clone()
    }

    pub(crate) fn public_alarm(&self) -> Option<Problem> {
        self.public()?.alarm(SystemTime::now(), &self.current().certificates.chain)
    }

    fn reload_public(&self) -> Result<bool, CredentialError> {
        let Some(public) = self.public() else { return Ok(false) };
        let reload = || match Certificates::read_public(&public.folder)? == public.certificates {
            true => Ok(false),
            false => self.load_public(&public.folder).map(|()| true),
        };
        reload().inspect(|_| public.failures.store(0, Ordering::Relaxed)).inspect_err(|_| {
            public.failures.fetch_add(1, Ordering::Relaxed);
        })
    }

    fn reload_own(&self) -> Result<bool, CredentialError> {
        let Some(new) = self.read_changed()? else { return Ok(false) };
        *self.0.current.write() = new;
        Ok(true)
    }

    /// Returns why a start would refuse the files as they are now.
    pub(crate) fn file_error(&self) -> Option<CredentialError> {
        self.read_changed().err()
    }

    fn read_changed(&self) -> Result<Option<Current>, CredentialError> {
        let Shared { cluster, node, folder, .. } = &*self.0;
        let certificates = Certificates::read(folder)?;
        let current = self.current();
        if certificates == *current.certificates {
            return Ok(None);
        }
        let new = Current::new(certificates, current.version + 1, *cluster, *node);
        new.map(Some).map_err(|error| invalid(folder, error))
    }

    /// Returns a number that increases when the certificates are replaced.
    pub(crate) fn version(&self) -> u64 {
        self.0.current.read().version
    }

    /// Returns a lock for the link that is opened again, or `None` if it is another link's turn.
    pub(crate) fn take_turn(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        self.0.turn.try_lock().ok()
    }

    pub(crate) fn expiry(&self) -> Expiry {
        self.current().expiry
    }

    fn current(&self) -> Current {
        self.0.current.read().clone()
    }

    /// Encrypts a new connection to another node, and checks that this node is at the other end.
    pub(crate) async fn connect(
        &self,
        peer: NodeId,
        address: &str,
        stream: CountingStream,
    ) -> Result<Box<dyn Connection>, TransportError> {
        let cluster = self.0.cluster;
        let unreachable = |words: String| unreachable(peer, address, words.into());
        let name = ServerName::try_from(node_name(cluster, peer));
        let name = name.map_err(|error| unreachable(error.to_string()))?;
        let connected = TlsConnector::from(self.current().client).connect(name, stream).await;
        let other_node = |names: String| {
            let reason = format!(
                "the server there is not node {peer} of cluster {cluster}, because its certificate is for \
                 {names}; check the address of node {peer}"
            );
            TransportError::Refused { peer, address: address.to_owned(), reason }
        };
        let error = match connected {
            Ok(stream) => {
                let names: Names = Names::of(stream.get_ref().1.peer_certificates().unwrap_or_default());
                if !names.contains(&node_name(cluster, peer)) {
                    return Err(other_node(names.describe()));
                }
                return Ok(Box::new(stream));
            }
            Err(error) => error,
        };
        Err(match tls_error(&error) {
            Some(rustls::Error::InvalidCertificate(Invalid::NotValidForNameContext {
                presented, ..
            })) => other_node(names::describe(presented)),
            Some(rustls::Error::InvalidMessage(_)) => unreachable(
                "the server there does not use TLS; start that node with certificates, too".into(),
            ),
            _ => unreachable(reason(&error)),
        })
    }

    /// Accepts a connection. If the caller has a certificate, it is valid.
    pub(crate) async fn accept(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>, ()> {
        let address = stream.peer_addr().ok();
        let error = match timeout(HANDSHAKE_TIMEOUT, self.handshake(stream)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err((error, None))) => error,
            Ok(Err((error, Some(mut stream)))) => {
                // The caller has received the reason. If the connection were closed with unread data, the
                // system of the caller would discard it.
                let end = async {
                    stream.shutdown().await?;
                    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
                };
                let _ = timeout(Duration::from_secs(1), end).await;
                error
            }
            Err(_) => io::Error::other(format!("the caller was not ready within {HANDSHAKE_TIMEOUT:?}")),
        };
        // Load balancers open connections and close them again, to check that the node runs.
        let is_normal = matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
        );
        let limit = &self.0.log_limit;
        if !is_normal && limit.lock().allows(Instant::now()) {
            let words = match tls_error(&error) {
                Some(rustls::Error::InvalidMessage(_)) => "the caller does not use TLS".to_owned(),
                _ => reason(&error),
            };
            tracing::warn!(
                node = %self.0.node, ?address, "rejected a connection: {words}"
            );
        }
        Err(())
    }

    async fn handshake(
        &self,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, (io::Error, Option<TcpStream>)> {
        let mut acceptor = LazyConfigAcceptor::new(Acceptor::default(), stream);
        let begun = (&mut acceptor).await.map_err(|error| (error, acceptor.take_io()))?;
        let (own, hello) = (self.current(), begun.client_hello());
        let is_asked_for = |it: &Arc<Public>| {
            hello.server_name().is_some_and(|name| it.serves(name, &own.certificates.chain))
        };
        let server = self.public().filter(is_asked_for).map_or(own.server, |public| public.server.clone());
        begun.into_stream(server).into_fallible().await.map_err(|(error, stream)| (error, Some(stream)))
    }

    /// Returns the caller at the other end of a connection.
    pub(crate) fn caller(&self, stream: &TlsStream<TcpStream>) -> Caller {
        let chain = stream.get_ref().1.peer_certificates();
        let names: Option<Names> = chain.map(Names::of);
        let has_name =
            |names: Names| Box::new(move |name: &str| names.contains(name)) as Box<dyn Fn(&str) -> bool>;
        Caller::new(self.0.cluster, names.map(has_name), chain.and_then(<[_]>::first).map_or(&[], |it| it))
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tls({})", node_name(self.0.cluster, self.0.node))
    }
}

impl Current {
    fn new(
        certificates: Certificates,
        version: u64,
        cluster: ClusterId,
        node: NodeId,
    ) -> Result<Current, String> {
        let (now, failed) = (UnixTime::now(), |error: rustls::Error| describe(&error));
        let (names, name): (Names, String) = (Names::of(&certificates.chain), node_name(cluster, node));
        if !names.contains(&name) {
            let advice = "it must match `node_id` and `cluster_id`";
            return Err(format!("this certificate is for {}, not for {name}; {advice}", names.describe()));
        }
        check(&certificates, now).map_err(failed)?;
        Ok(Current {
            version,
            expiry: expiry::read(&certificates, now).map_err(failed)?,
            client: Arc::new(certificates.client_config().map_err(failed)?),
            server: Arc::new(server_config(&certificates).map_err(failed)?),
            certificates: Arc::new(certificates),
        })
    }
}

/// Looks for new certificates until the node no longer uses them.
fn watch(shared: &Weak<Shared>) {
    let (mut last_error, mut warned) = (None, None);
    loop {
        thread::sleep(CHECK_EVERY);
        let Some(tls) = shared.upgrade().map(Tls) else { return };
        let (node, folder) = (tls.0.node, tls.0.folder.display());
        let error = match tls.reload() {
            Ok(true) => {
                let public = tls.public().map(|it| it.folder.display().to_string());
                tracing::info!(%node, %folder, public, "uses new certificates");
                warned = None;
                None
            }
            Ok(false) => None,
            Err(error) => Some(error),
        };
        // Log each error once. While files are being copied, they may not fit together.
        if let Some(error) = error.as_ref().filter(|error| last_error.as_ref() != Some(*error)) {
            tracing::warn!(%node, "keeps the old certificates: {error}");
        }
        last_error = error;
        let is_due = warned.is_none_or(|at: Instant| at.elapsed() >= Duration::from_secs(86_400));
        if is_due && let Some(alarm) = tls.expiry().alarm(SystemTime::now()) {
            tracing::warn!(%node, %folder, "{}", alarm.message);
            warned = Some(Instant::now());
        }
    }
}

/// Describes why the certificate of this node can't be used.
fn invalid(folder: &Path, reason: String) -> CredentialError {
    at(&Certificates::certificate_file(folder))(reason)
}

/// Checks the certificate of this node in the same way as the other nodes do.
fn check(certificates: &Certificates, at: UnixTime) -> Result<(), rustls::Error> {
    let [own, between @ ..] = &certificates.chain[..] else {
        return Err(rustls::Error::NoCertificatesPresented);
    };
    let provider = Certificates::provider();
    let algorithms = provider.signature_verification_algorithms.all;
    let (parsed, roots) = (ParsedCertificate::try_from(own)?, certificates.roots()?);
    verify_server_cert_signed_by_trust_anchor(&parsed, &roots, between, at, algorithms)?;
    client_verifier(certificates)?.verify_client_cert(own, between, at).map(drop)
}

fn client_verifier(certificates: &Certificates) -> Result<Arc<dyn ClientCertVerifier>, rustls::Error> {
    let roots = Arc::new(certificates.roots()?);
    // The routes check the certificate, because a health check has none.
    let callers =
        WebPkiClientVerifier::builder_with_provider(roots, Certificates::provider()).allow_unauthenticated();
    callers.build().map_err(|error| rustls::Error::General(error.to_string()))
}

fn server_config(certificates: &Certificates) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Certificates::provider())
        .with_protocol_versions(&Certificates::versions())?
        .with_client_cert_verifier(client_verifier(certificates)?)
        .with_single_cert(certificates.chain.clone(), certificates.key.clone_key())?;
    // A resumed connection would not notice that a certificate has expired.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    // Links are WebSockets, which need HTTP/1.1.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Describes why a handshake has failed.
fn reason(error: &io::Error) -> String {
    tls_error(error).map_or_else(|| error.to_string(), describe)
}

fn describe(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(Invalid::UnknownIssuer | Invalid::BadSignature) => {
            "the certificate was signed by another authority".to_owned()
        }
        rustls::Error::InvalidCertificate(Invalid::Expired | Invalid::ExpiredContext { .. }) => {
            "the certificate has expired".to_owned()
        }
        rustls::Error::InvalidCertificate(Invalid::NotValidYetContext { time, not_before }) => {
            let seconds: u64 = not_before.as_secs().saturating_sub(time.as_secs());
            format!("{NOT_VALID_YET}, but only in {seconds} s; check the clock of this machine")
        }
        rustls::Error::InvalidCertificate(Invalid::InvalidPurposeContext { required, .. }) => {
            let is_client: bool = matches!(required, ExtendedKeyPurpose::ClientAuth);
            format!(
                "the certificate lacks the extended key usage {}; a node needs serverAuth and clientAuth",
                if is_client { "clientAuth" } else { "serverAuth" }
            )
        }
        error => error.to_string(),
    }
}
