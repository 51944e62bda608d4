//! Reads when certificates expire. rustls does not expose this, and ignores the validity of a CA. Other
//! clients, such as curl, reject an expired CA.

use std::time::{Duration, SystemTime};

use raft_actor_protocol::certificates::Certificates;
use rustls::{
    CertificateError,
    pki_types::{CertificateDer, UnixTime},
};

use crate::auth::expiry::Expiry;

/// `certificates` must be valid at `now`.
pub(super) fn read(certificates: &Certificates, now: UnixTime) -> Result<Expiry, rustls::Error> {
    // During a rotation, the file also contains a CA that this node does not depend on.
    let issuers = certificates.authorities.iter().filter(|authority| {
        let (chain, key) = (certificates.chain.clone(), certificates.key.clone_key());
        super::check(&Certificates { authorities: vec![(*authority).clone()], chain, key }, now).is_ok()
    });
    let certificate = certificates.chain.first().and_then(end).ok_or(CertificateError::BadEncoding)?;
    let intermediates = certificates.chain.iter().skip(1).filter_map(end);
    let authority = intermediates.chain(issuers.filter_map(end).max()).min().unwrap_or(certificate);
    Ok(Expiry { certificate, authority })
}

fn end(certificate: &CertificateDer<'_>) -> Option<SystemTime> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let seconds = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}
