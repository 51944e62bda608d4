//! Reads the folder of a holder.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore, SupportedProtocolVersion,
    client::{Resumption, WantsClientCert},
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer},
    version::{TLS12, TLS13},
};

use super::{AUTHORITY_FILE, CERTIFICATE_FILE, CredentialError, KEY_FILE, at, pem};

/// The name of a file, and its name in a Kubernetes TLS secret.
type FileNames = [&'static str; 2];

const AUTHORITY: FileNames = [AUTHORITY_FILE, "ca.crt"];
const CERTIFICATE: FileNames = [CERTIFICATE_FILE, "tls.crt"];
const KEY: FileNames = [KEY_FILE, "tls.key"];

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
        let read_all = || -> Result<[File; 3], CredentialError> {
            Ok([File::read(folder, AUTHORITY)?, File::read(folder, CERTIFICATE)?, File::read(folder, KEY)?])
        };
        // Kubernetes replaces all files at once, which can happen between two of these reads.
        let first: Result<[File; 3], CredentialError> = read_all();
        let [authority, certificate, key] = if first == read_all() { first? } else { read_all()? };
        let certificates: Certificates = Certificates {
            authorities: authority.authorities()?,
            chain: pem::certificates(&certificate.bytes).map_err(at(&certificate.path))?,
            key: pem::key(&key.bytes).map_err(at(&key.path))?,
        };
        if let Err(error) =
            Certificates::provider().key_provider.load_private_key(certificates.key.clone_key())
        {
            let supported: &str = "RSA with at least 2048 bits, ECDSA with P-256, P-384 or P-521, or Ed25519";
            return Err(at(&key.path)(format!("the key can't be used ({error}); it must be {supported}")));
        }
        match certificates.client_config() {
            Ok(_) => Ok(certificates),
            Err(rustls::Error::InconsistentKeys(_)) => Err(at(&key.path)(format!(
                "the key does not belong to the first certificate in {}",
                certificate.path.display()
            ))),
            Err(error) => Err(at(&certificate.path)(error)),
        }
    }

    /// Reads a chain and its key without a CA. In a directory of certbot, `cert.pem` lacks the intermediates.
    #[doc(hidden)]
    pub fn read_public(folder: &Path) -> Result<Certificates, CredentialError> {
        const CERTBOT: [FileNames; 2] = [["fullchain.pem", CERTIFICATE_FILE], ["privkey.pem", KEY_FILE]];
        // If no certificate is readable, the error must not ask for certbot's `cert.pem`.
        let is_certbot = folder.join(CERTBOT[0][0]).exists() || find(folder, CERTIFICATE).is_none();
        let names = if is_certbot { CERTBOT } else { [CERTIFICATE, KEY] };
        let (certificate, key) = (File::read(folder, names[0])?, File::read(folder, names[1])?);
        Ok(Certificates {
            authorities: Vec::new(),
            chain: pem::certificates(&certificate.bytes).map_err(at(&certificate.path))?,
            key: pem::key(&key.bytes).map_err(at(&key.path))?,
        })
    }

    /// Returns the file in a folder that has the certificate of the holder.
    #[doc(hidden)]
    pub fn certificate_file(folder: &Path) -> PathBuf {
        find(folder, CERTIFICATE).unwrap_or_else(|| folder.join(CERTIFICATE_FILE))
    }

    /// Returns the TLS versions. The defaults of rustls depend on the features that other crates enable.
    #[doc(hidden)]
    pub fn versions() -> [&'static SupportedProtocolVersion; 2] {
        [&TLS13, &TLS12]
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

#[derive(PartialEq)]
struct File {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl File {
    fn read(folder: &Path, names: FileNames) -> Result<File, CredentialError> {
        let path: PathBuf = find(folder, names).unwrap_or_else(|| folder.join(names[0]));
        match fs::read(&path) {
            Ok(bytes) => Ok(File { path, bytes }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(at(&path)(format!("{error}; the directory needs {} or {}", names[0], names[1])))
            }
            Err(error) => Err(at(&path)(error)),
        }
    }

    fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, CredentialError> {
        let found: Vec<CertificateDer<'static>> = pem::certificates(&self.bytes).map_err(at(&self.path))?;
        roots(&found).map_err(at(&self.path))?;
        Ok(found)
    }
}

fn find(folder: &Path, names: FileNames) -> Option<PathBuf> {
    names.into_iter().map(|name| folder.join(name)).find(|path| path.exists())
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
    Ok(builder.with_protocol_versions(&Certificates::versions())?.with_root_certificates(roots(authorities)?))
}

/// The certificates of a client. It may have none of its own, and only know the authorities of the nodes.
#[allow(missing_docs, reason = "the type is no part of the stable API")]
#[derive(Debug)]
pub struct ClientCertificates {
    pub authorities: Vec<CertificateDer<'static>>,
    pub own: Option<Certificates>,
}

#[allow(missing_docs, reason = "the type is no part of the stable API")]
impl ClientCertificates {
    /// Reads the files of a folder. If it contains only `ca.pem`, the client has no certificate of its own.
    pub fn read(folder: &Path) -> Result<ClientCertificates, CredentialError> {
        if [CERTIFICATE, KEY].into_iter().all(|names| find(folder, names).is_none()) {
            return Ok(ClientCertificates {
                authorities: File::read(folder, AUTHORITY)?.authorities()?,
                own: None,
            });
        }
        let own: Certificates = Certificates::read(folder)?;
        Ok(ClientCertificates { authorities: own.authorities.clone(), own: Some(own) })
    }

    pub fn config(&self) -> Result<ClientConfig, rustls::Error> {
        match &self.own {
            Some(own) => own.client_config(),
            None => Ok(trusting(&self.authorities)?.with_no_client_auth()),
        }
    }
}
