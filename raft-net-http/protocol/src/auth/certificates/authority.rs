//! Creates the certificates of a cluster, and the authority that signs them.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use raft_actor::types::{ClusterId, NodeId};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tempfile::NamedTempFile;

use super::{AUTHORITY_FILE, CERTIFICATE_FILE, CallerRole, CredentialError, KEY_FILE, at, node_name, pem};

/// How long a certificate is valid by default. Ten years, because a cluster stops when its certificates
/// expire.
const VALID_FOR: Duration = Duration::from_secs(10 * 365 * 86_400);

/// The clock of another machine may be slow by this much.
const VALID_BEFORE: Duration = Duration::from_secs(86_400);

/// The names that every node can be reached at on its own machine.
const LOCAL_ADDRESSES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Writes a folder with a certificate for each of these nodes, and for each role. The values of `nodes` are
/// the host names and IP addresses of each node, without ports. Returns the new folders.
///
/// The first call also creates the authority, in the subfolder `authority`. Later calls use it again, to add
/// nodes or to renew certificates. Only these calls need its key, so keep that folder in a safe place.
///
/// # Errors
///
/// A file can't be read or written, a host name is not valid, or the CA has expired.
pub fn create(
    folder: &Path,
    cluster: ClusterId,
    nodes: &BTreeMap<NodeId, Vec<String>>,
) -> Result<Vec<PathBuf>, CredentialError> {
    create_for(VALID_FOR, folder, cluster, nodes)
}

/// Does the same as [`create`], but the certificates expire after this time. The default is ten years.
/// They never outlive their CA; see [`authority_expiry`].
///
/// # Errors
///
/// The same as [`create`].
pub fn create_for(
    valid_for: Duration,
    folder: &Path,
    cluster: ClusterId,
    nodes: &BTreeMap<NodeId, Vec<String>>,
) -> Result<Vec<PathBuf>, CredentialError> {
    for host in nodes.values().flatten() {
        let advice = |_| format!("{host:?} is neither a host name nor an IP address; omit the port");
        ServerName::try_from(host.as_str()).map_err(advice).map_err(at(folder))?;
    }
    let authority = Authority::open_or_create(&folder.join("authority"), valid_for)?;
    let mut folders = Vec::new();
    for (node, addresses) in nodes {
        let mut names = vec![node_name(cluster, *node)];
        names.extend(addresses.iter().cloned().chain(LOCAL_ADDRESSES.map(str::to_owned)));
        let purposes = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        folders.push(authority.issue(folder, &format!("node-{node}"), names, &purposes)?);
    }
    for role in CallerRole::ALL {
        let purposes = [ExtendedKeyUsagePurpose::ClientAuth];
        folders.push(authority.issue(folder, &role.to_string(), vec![role.name_in(cluster)], &purposes)?);
    }
    Ok(folders)
}

/// Returns when the CA expires that [`create`] has written into this folder.
///
/// # Errors
///
/// The certificate of the CA can't be read.
pub fn authority_expiry(folder: &Path) -> Result<SystemTime, CredentialError> {
    let file: PathBuf = folder.join("authority").join(AUTHORITY_FILE);
    expiry(&fs::read(&file).map_err(at(&file))?).map_err(at(&file))
}

fn expiry(file: &[u8]) -> Result<SystemTime, String> {
    let certificates: Vec<CertificateDer<'static>> = pem::certificates(file)?;
    let (_, parsed) =
        x509_parser::parse_x509_certificate(&certificates[0]).map_err(|error| error.to_string())?;
    Ok(parsed.validity().not_after.to_datetime().into())
}

/// Signs certificates.
struct Authority {
    certificate: String,
    issuer: Issuer<'static, KeyPair>,
    /// When the certificates of the holders expire.
    not_after: SystemTime,
}

impl Authority {
    fn open_or_create(folder: &Path, valid_for: Duration) -> Result<Authority, CredentialError> {
        let (certificate_file, key_file) = (folder.join(AUTHORITY_FILE), folder.join(KEY_FILE));
        let certificate = match fs::read(&certificate_file) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let key = KeyPair::generate().map_err(at(&key_file))?;
                let certificate =
                    authority_parameters(&key).self_signed(&key).map_err(at(&certificate_file))?.pem();
                write(&key_file, &key.serialize_pem())?;
                write(&certificate_file, &certificate)?;
                certificate.into_bytes()
            }
            Err(error) => return Err(at(&certificate_file)(error)),
        };
        let (now, end): (SystemTime, SystemTime) =
            (SystemTime::now(), expiry(&certificate).map_err(at(&certificate_file))?);
        let left: Duration = end.duration_since(now).map_err(|_| {
            at(&certificate_file)(
                "the CA has expired; create certificates in a new directory, and rotate the CA",
            )
        })?;
        let key: Vec<u8> = fs::read(&key_file).map_err(at(&key_file))?;
        let key: PrivateKeyDer<'static> = pem::key(&key).map_err(at(&key_file))?;
        let key: KeyPair = KeyPair::try_from(&key).map_err(at(&key_file))?;
        Ok(Authority {
            certificate: pem::normalize(&certificate, "x509").map_err(at(&certificate_file))?,
            issuer: Issuer::new(authority_parameters(&key), key),
            not_after: now + valid_for.min(left),
        })
    }

    /// Writes the folder of one holder, and returns its path.
    fn issue(
        &self,
        folder: &Path,
        holder: &str,
        names: Vec<String>,
        purposes: &[ExtendedKeyUsagePurpose],
    ) -> Result<PathBuf, CredentialError> {
        let folder = folder.join(holder);
        let (certificate_file, key_file) = (folder.join(CERTIFICATE_FILE), folder.join(KEY_FILE));
        let mut parameters = CertificateParams::new(names).map_err(at(&certificate_file))?;
        set_dates_and_name(&mut parameters, self.not_after, holder);
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = purposes.to_vec();
        parameters.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(at(&key_file))?;
        let certificate = parameters.signed_by(&key, &self.issuer).map_err(at(&certificate_file))?;
        write(&folder.join(AUTHORITY_FILE), &self.certificate)?;
        write(&key_file, &key.serialize_pem())?;
        write(&certificate_file, &certificate.pem())?;
        Ok(folder)
    }
}

fn authority_parameters(key: &KeyPair) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    // Each authority needs its own name. Otherwise, a certificate that another one has signed looks damaged.
    let id =
        parameters.key_identifier(key).iter().take(4).fold(0, |id: u32, byte| id << 8 | u32::from(*byte));
    set_dates_and_name(
        &mut parameters,
        SystemTime::now() + VALID_FOR,
        &format!("raft-actor authority {id:08x}"),
    );
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

fn set_dates_and_name(parameters: &mut CertificateParams, not_after: SystemTime, holder: &str) {
    parameters.not_before = (SystemTime::now() - VALID_BEFORE).into();
    parameters.not_after = not_after.into();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, holder);
}

/// Writes a file that only its owner can read, and creates its folder. A running node may read the file at
/// the same time, so the new file replaces the old one at once.
fn write(file: &Path, text: &str) -> Result<(), CredentialError> {
    let folder = file.parent().unwrap_or(file);
    let mut new =
        fs::create_dir_all(folder).and_then(|()| NamedTempFile::new_in(folder)).map_err(at(file))?;
    new.write_all(text.as_bytes()).map_err(at(file))?;
    new.persist(file).map(drop).map_err(at(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_call_uses_the_same_authority() {
        let folder = tempfile::tempdir().expect("a directory can be created");
        let create = |node| {
            let nodes = [(NodeId(node), vec!["db1.example.org".to_owned()])].into();
            create(folder.path(), ClusterId(7), &nodes).expect("the certificates can be written")
        };
        let names = |folders: Vec<PathBuf>| {
            let names = folders.iter().filter_map(|folder| folder.file_name()?.to_str().map(str::to_owned));
            names.collect::<Vec<String>>()
        };
        assert_eq!(names(create(1)), ["node-1", "operator", "client", "viewer"]);
        assert_eq!(names(create(4)), ["node-4", "operator", "client", "viewer"]);
        let read = |file: &str| fs::read_to_string(folder.path().join(file)).expect("the file exists");
        assert_eq!(read("node-1/ca.pem"), read("node-4/ca.pem"));
        assert_ne!(read("node-1/key.pem"), read("node-4/key.pem"));
        #[cfg(unix)]
        for key in ["authority/key.pem", "operator/key.pem"] {
            let metadata = fs::metadata(folder.path().join(key)).expect("the file exists");
            assert_eq!(std::os::unix::fs::MetadataExt::mode(&metadata) & 0o077, 0, "{key} is private");
        }
    }
}
