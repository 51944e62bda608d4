//! Tokens, with which callers without a certificate prove who they are.
//!
//! A token is a random text. Callers send it in the header `authorization: Bearer TOKEN`. The nodes only know
//! its hash, from a file with a line for each token:
//!
//! ```text
//! operator 8f434346648f6b96df89dda901c5176b10a6d83961dd3c1ac88b59b2dc327aa4  # anna
//! ```
//!
//! The line contains the role of the caller, and the SHA-256 hash of the token. A comment begins with `#`.

use std::{fs, path::Path};

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::certificates::{CallerRole, CredentialError, at};
use crate::parse::text::{decode_text, decode_unchecked, refuse_nul};

/// How many digits of a hash identify a token in a line that is cut off.
const PREFIX_DIGITS: usize = 16;

/// The tokens in the file of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownTokens(Vec<(CallerRole, String)>);

impl KnownTokens {
    /// Returns the tokens after the file has changed to this content, and the error of its first invalid
    /// line. Only valid lines count, so a mistake in one line does not undo the deletion of another.
    ///
    /// If the file ends in the middle of a known line, as after a torn write, that token stays valid.
    pub fn updated(&self, file: &[u8]) -> (KnownTokens, Option<String>) {
        let text: String = decode_unchecked(file);
        let mut known: Vec<(CallerRole, String)> = Vec::new();
        let mut first_error: Option<String> = None;
        for (number, line) in (1..).zip(text.split_inclusive('\n')) {
            match parse_line(number, line) {
                Ok(token) => known.extend(token),
                Err(error) => {
                    first_error.get_or_insert(error);
                    known.extend(self.cut_off(line).cloned());
                }
            }
        }
        (KnownTokens(known), first_error)
    }

    /// Returns the token whose line begins with this text.
    fn cut_off(&self, text: &str) -> Option<&(CallerRole, String)> {
        let (name, digits) = text.split_once(' ').filter(|(_, digits)| digits.len() >= PREFIX_DIGITS)?;
        self.0.iter().find(|(role, hash)| name.parse() == Ok(*role) && hash.starts_with(digits))
    }

    /// Returns the role of the caller with this token, or `None` if the token is unknown.
    pub fn role_of(&self, token: &str) -> Option<CallerRole> {
        let hash = hash(token);
        self.0
            .iter()
            .filter(|(_, known)| known.as_bytes().ct_eq(hash.as_bytes()).into())
            .map(|(role, _)| *role)
            .max()
    }
}

fn parse_line(number: usize, line: &str) -> Result<Option<(CallerRole, String)>, String> {
    refuse_nul(line).map_err(|error| format!("line {number} is not valid: {error}"))?;
    let words: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
    match words[..] {
        [] => Ok(None),
        [role, hash] if hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            let role: CallerRole = role.parse().map_err(|error| format!("line {number}: {error}"))?;
            Ok(Some((role, hash.to_ascii_lowercase())))
        }
        _ => Err(format!("line {number} is not valid; use the line that `raftctl token new` prints")),
    }
}

/// Reads the token of a caller from a file in UTF-8, or in UTF-16 with a byte order mark.
///
/// # Errors
///
/// The file can't be read, or it does not contain exactly one token.
pub fn read(file: &Path) -> Result<String, CredentialError> {
    let text: String = decode_text(&fs::read(file).map_err(at(file))?).map_err(at(file))?;
    match text.trim() {
        token if !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Ok(token.to_owned())
        }
        _ => Err(at(file)(
            "the file must contain only the token, such as the one that `raftctl token new` has printed",
        )),
    }
}

/// Creates a token. Returns it, and the line for the file of the nodes.
///
/// # Errors
///
/// The system has no random numbers.
#[cfg(feature = "generate")]
pub fn create(role: CallerRole) -> Result<(String, String), String> {
    let mut bytes = [0; 32];
    let random = crate::certificates::Certificates::provider().secure_random;
    random.fill(&mut bytes).map_err(|_| "the system has no random numbers".to_owned())?;
    let token = hexadecimal(&bytes);
    let line = format!("{role} {}", hash(&token));
    Ok((token, line))
}

fn hash(token: &str) -> String {
    hexadecimal(&Sha256::digest(token))
}

/// Every request with a token calls this, so it avoids `format!`.
fn hexadecimal(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<KnownTokens, String> {
        let (known, error) = KnownTokens::default().updated(text.as_bytes());
        error.map_or(Ok(known), Err)
    }

    #[test]
    fn a_node_knows_a_token_by_its_hash() {
        // `printf secret | sha256sum`
        let hash = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
        let file = format!("# our tokens\n\nviewer {hash} # anna\nclient {}\n", hash.to_uppercase());
        let known = parse(&file).expect("the file is valid");
        assert_eq!(known.role_of("secret"), Some(CallerRole::Client), "the higher role counts");
        for wrong in ["", "secre", "secret ", hash] {
            assert_eq!(known.role_of(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn an_error_names_the_wrong_line() {
        let hash = "0".repeat(64);
        let wrong = [
            (format!("\nboss {hash}"), "line 2: \"boss\" is not a role; use operator, client or viewer"),
            (format!("operator {}", &hash[1..]), "line 1 is not valid"),
            (format!("operator é{}", &hash[2..]), "line 1 is not valid"),
            (format!("{hash} operator"), "line 1 is not valid"),
            ("operator".to_owned(), "line 1 is not valid"),
        ];
        for (file, words) in wrong {
            let error = parse(&file).expect_err("the file is not valid");
            assert!(error.starts_with(words), "{file}: {error}");
        }
    }

    #[test]
    fn a_line_in_another_encoding_does_not_undo_a_revocation() {
        let line = |token: &str| format!("client {}\n", hash(token));
        let known = parse(&(line("kept") + &line("revoked"))).expect("the file is valid");
        let mut file = line("kept").into_bytes();
        file.extend(line("appended").encode_utf16().flat_map(u16::to_le_bytes));
        let (known, error) = known.updated(&file);
        let roles = ["kept", "revoked", "appended"].map(|token| known.role_of(token));
        assert_eq!(roles, [Some(CallerRole::Client), None, None]);
        let error = error.expect("the second line is refused");
        assert!(error.starts_with("line 2 ") && error.ends_with("save this file as UTF-8"), "{error}");
    }

    #[cfg(feature = "generate")]
    #[test]
    fn each_token_is_new_and_fits_its_line() {
        let (token, line) = create(CallerRole::Viewer).expect("there are random numbers");
        let known = parse(&line).expect("the line is valid");
        assert_eq!(known.role_of(&token), Some(CallerRole::Viewer));
        assert_ne!(create(CallerRole::Viewer).expect("there are random numbers").0, token);
    }
}
