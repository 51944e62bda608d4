//! Reads PEM files, whichever tool or editor has written them.

use rustls::pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{Error, PemObject},
};

use crate::parse::text::decode_text;

/// Returns the file in the form that PEM parsers expect. `command` is the openssl command for its content.
pub(super) fn normalize(bytes: &[u8], command: &str) -> Result<String, String> {
    // Certificates, keys and PKCS#12 archives are ASN.1 sequences that contain an integer.
    if bytes.first() == Some(&0x30) && bytes.contains(&0x02) {
        return Err(format!(
            "the file is binary (DER or PKCS#12), not PEM; convert it with \
             `openssl {command} -inform DER -in FILE -out NEW`, or with `openssl pkcs12`"
        ));
    }
    // `cat` joins these two lines if the first file has no final line break.
    let text: String = decode_text(bytes)?.replace("----------BEGIN ", "-----\n-----BEGIN ");
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    Ok(lines.flat_map(|line| [line, "\n"]).collect())
}

/// Returns all certificates in a file, at least one.
pub(super) fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let text: String = normalize(bytes, "x509")?;
    let found: Result<Vec<CertificateDer<'static>>, Error> =
        CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(certificates) if certificates.is_empty() => Err(missing("certificate", &text)),
        other => other.map_err(damaged),
    }
}

/// Returns the first private key in a file.
pub(super) fn key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let text: String = normalize(bytes, "pkey")?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        _ if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") => {
            "the key is encrypted; remove its passphrase with `openssl pkey -in FILE -out NEW`".to_owned()
        }
        Error::NoItemsFound => missing("private key", &text),
        error => damaged(error),
    })
}

/// Says what a file contains instead of the `wanted` block.
fn missing(wanted: &str, text: &str) -> String {
    match text.lines().find_map(|line| line.strip_prefix("-----BEGIN ")?.strip_suffix("-----")) {
        Some(label) => format!("the file contains no {wanted}; its first PEM block is {label:?}"),
        None => format!("the file contains no {wanted} in PEM format"),
    }
}

/// The parser's own messages quote the file, which may be secret.
fn damaged(error: Error) -> String {
    let cause: &str = match error {
        Error::MissingSectionEnd { .. } => "has no END line",
        Error::IllegalSectionStart { .. } => "has a malformed BEGIN line",
        Error::Base64Decode(_) => "is not valid Base64",
        _ => "can't be read",
    };
    format!("a PEM block {cause}; copy the file again")
}
