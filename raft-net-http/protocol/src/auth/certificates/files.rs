//! Reads the folder of a holder.

use std::{path::Path, sync::Arc};

use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore,
    client::{Resumption, WantsClientCert},
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};

use super::{AUTHORITY_FILE, CERTIFICATE_FILE, CredentialError, KEY_FILE, at};

/// The certificates of one holder.
#[derive(Debug, PartialEq, Eq)]
pub struct Certificates {
    /// The authorities that have signed the certificates of the cluster.
    pub authorities: Vec<CertificateDer<'static>>,
    /// The certificate of the holder, and those between it and the authority.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key of the holder.
    pub key: PrivateKeyDer<'static>,
}

impl Certificates {
    /// Reads the files of a folder, and checks that the key belongs to the certificate.
    ///
    /// # Errors
    ///
    /// A file can't be read, or the files do not fit together.
    pub fn read(folder: &Path) -> Result<Certificates, CredentialError> {
        let key = folder.join(KEY_FILE);
        let certificates = Certificates {
            authorities: read(folder, AUTHORITY_FILE)?,
            chain: read(folder, CERTIFICATE_FILE)?,
            key: PrivateKeyDer::from_pem_file(&key).map_err(at(&key))?,
        };
        certificates.client_config().map_err(at(folder))?;
        Ok(certificates)
    }

    /// Returns the implementation of the cryptography. Pass it to every configuration, because rustls would
    /// panic if two libraries of a program had different defaults.
    pub fn provider() -> Arc<CryptoProvider> {
        Arc::new(aws_lc_rs::default_provider())
    }

    /// Returns the authorities as rustls needs them.
    ///
    /// # Errors
    ///
    /// The certificate of an authority is not valid.
    pub fn roots(&self) -> Result<RootCertStore, rustls::Error> {
        roots(&self.authorities)
    }

    /// Returns the configuration for connections to the nodes of the cluster.
    ///
    /// # Errors
    ///
    /// The key does not belong to the certificate, or a certificate is not valid.
    pub fn client_config(&self) -> Result<ClientConfig, rustls::Error> {
        let mut config =
            trusting(&self.authorities)?.with_client_auth_cert(self.chain.clone(), self.key.clone_key())?;
        // Connections live long. A resumed one would not notice that a certificate has expired.
        config.resumption = Resumption::disabled();
        // WebSockets need HTTP/1.1.
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

/// Reads all certificates in a file.
fn read(folder: &Path, file: &str) -> Result<Vec<CertificateDer<'static>>, CredentialError> {
    let path = folder.join(file);
    let read = CertificateDer::pem_file_iter(&path).and_then(Iterator::collect);
    read.map_err(at(&path)).and_then(|certificates: Vec<_>| match certificates.is_empty() {
        true => Err(at(&path)("the file contains no certificate")),
        false => Ok(certificates),
    })
}

fn roots(authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, rustls::Error> {
    let mut roots = RootCertStore::empty();
    authorities.iter().try_for_each(|authority| roots.add(authority.clone())).map(|()| roots)
}

/// Begins the configuration of a client that trusts these authorities.
fn trusting(
    authorities: &[CertificateDer<'static>],
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(Certificates::provider());
    Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots(authorities)?))
}

/// The certificates of a client. It may have none of its own, and only know the authorities of the nodes.
#[doc(hidden)]
#[derive(Debug)]
pub struct ClientCertificates {
    pub authorities: Vec<CertificateDer<'static>>,
    pub own: Option<Certificates>,
}

impl ClientCertificates {
    /// Reads the files of a folder. If it contains only `ca.pem`, the client has no certificate of its own.
    pub fn read(folder: &Path) -> Result<ClientCertificates, CredentialError> {
        let authorities = read(folder, AUTHORITY_FILE)?;
        let has_own = [CERTIFICATE_FILE, KEY_FILE].iter().any(|file| folder.join(file).exists());
        let own = has_own.then(|| Certificates::read(folder)).transpose()?;
        let certificates = ClientCertificates { authorities, own };
        certificates.config().map_err(at(folder))?;
        Ok(certificates)
    }

    pub fn config(&self) -> Result<ClientConfig, rustls::Error> {
        match &self.own {
            Some(own) => own.client_config(),
            None => Ok(trusting(&self.authorities)?.with_no_client_auth()),
        }
    }
}
