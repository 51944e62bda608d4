//! The certificates of an [`HttpClient`](super::HttpClient).

use std::path::Path;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

use raft_actor_protocol::{
    certificates::CredentialError,
    internal::{ClientCertificates, at},
};

/// Returns the configuration of a client with the certificates in this folder.
pub(super) fn config(folder: &Path) -> Result<TlsConfig, CredentialError> {
    let ClientCertificates { authorities, own } = ClientCertificates::read(folder)?;
    let convert = |certificates: &[CertificateDer<'static>]| {
        let converted = certificates.iter().map(|certificate| Certificate::from_der(certificate).to_owned());
        converted.collect::<Vec<_>>()
    };
    let own = match own {
        Some(own) => {
            let key: PrivateKey<'static> = convert_key(&own.key).map_err(at(folder))?;
            Some(ClientCert::new_with_certs(&convert(&own.chain), key))
        }
        None => None,
    };
    Ok(TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&convert(&authorities)))
        .client_cert(own)
        .build())
}

fn convert_key(key: &PrivateKeyDer<'_>) -> Result<PrivateKey<'static>, ureq::Error> {
    let label: &str = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    // ureq does not export `KeyKind`, so only its PEM parser can produce a value of that type.
    let block: String = format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
    Ok(PrivateKey::from_der(PrivateKey::from_pem(block.as_bytes())?.kind(), key.secret_der()).to_owned())
}
