//! A certificate of a public CA, for callers that don't know the CA of the cluster.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, SystemTime},
};

use raft_actor::internal::{Problem, ProblemKind};
use raft_actor_protocol::{
    certificates::{Certificates, CredentialError},
    internal::at,
};
use rustls::{
    ServerConfig,
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName},
    server::ParsedCertificate,
};

use super::names::Names;

pub(super) struct Public {
    pub(super) folder: PathBuf,
    pub(super) certificates: Certificates,
    /// It asks for no certificate of the caller, so the connection has no role.
    pub(super) server: Arc<ServerConfig>,
    validity: [SystemTime; 2],
    /// How many reloads in a row have failed.
    pub(super) failures: AtomicU32,
}

impl Public {
    /// Accepts an expired certificate, which must not keep every node from starting.
    pub(super) fn new(folder: &Path, certificates: Certificates) -> Result<Public, CredentialError> {
        let mut server = ServerConfig::builder_with_provider(Certificates::provider())
            .with_protocol_versions(&Certificates::versions())
            .and_then(|it| {
                it.with_no_client_auth()
                    .with_single_cert(certificates.chain.clone(), certificates.key.clone_key())
            })
            .map_err(|error| match error {
                rustls::Error::InconsistentKeys(_) => "the key does not belong to the certificate".to_owned(),
                error => error.to_string(),
            })
            .map_err(at(folder))?;
        server.alpn_protocols = vec![b"http/1.1".to_vec()];
        let validity =
            validity(&certificates.chain).ok_or("cannot read the certificate").map_err(at(folder))?;
        Ok(Public {
            folder: folder.to_owned(),
            certificates,
            server: Arc::new(server),
            validity,
            failures: 0.into(),
        })
    }

    /// Callers that trust only the CA of the cluster must keep getting the node's own certificate.
    pub(super) fn serves(&self, name: &str, own: &[CertificateDer<'_>]) -> bool {
        is_valid_for(&self.certificates.chain, name) && !is_valid_for(own, name)
    }

    /// Public certificates can live for mere days, and their clients renew them after two thirds of that
    /// time. So the warning begins in the last tenth.
    pub(super) fn alarm(&self, now: SystemTime, own: &[CertificateDer<'_>]) -> Option<Problem> {
        // One reload can fall into a copy.
        if self.failures.load(Ordering::Relaxed) > 1 {
            let message =
                "The files in `public_certs` are unusable, so the node could not restart. See its log.";
            return Some(ProblemKind::PublicCertificateUnusable.with(message));
        }
        let names = Names::of(&self.certificates.chain);
        if names.iter().all(|name| is_valid_for(own, name)) {
            let message = format!(
                "No caller gets the public certificate for {}, because the node's own one takes precedence. \
                 Issue the one in `certs` without these names.",
                names.describe()
            );
            return Some(ProblemKind::PublicCertificateUnused.with(message));
        }
        let [start, end] = self.validity;
        let state = match end.duration_since(now) {
            Err(_) => "has expired",
            Ok(_) if now < start => "is not valid yet",
            Ok(left) if left < end.duration_since(start).ok()? / 10 => "expires soon",
            Ok(_) => return None,
        };
        let message = format!("The public certificate {state}. Renew the files in `public_certs`.");
        Some(ProblemKind::PublicCertificateExpires.with(message))
    }
}

fn is_valid_for(chain: &[CertificateDer<'_>], name: &str) -> bool {
    let parsed = chain.first().and_then(|it| ParsedCertificate::try_from(it).ok());
    parsed
        .zip(ServerName::try_from(name).ok())
        .is_some_and(|(it, name)| verify_server_name(&it, &name).is_ok())
}

fn validity(chain: &[CertificateDer<'_>]) -> Option<[SystemTime; 2]> {
    let (_, parsed) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    let times = [parsed.validity().not_before, parsed.validity().not_after];
    Some(times.map(|it| SystemTime::UNIX_EPOCH + Duration::from_secs(it.timestamp().try_into().unwrap_or(0))))
}
