//! Items that are public only for the other crates of the framework. Any release can change them.

#[cfg(feature = "certificates")]
pub use crate::certificates::files::ClientCertificates;
pub use crate::{
    describe::{story, words},
    login::{LOGIN_PATH, LoginAccepted, OPENAPI_PATH},
    parse::{
        address::is_same_address,
        objects::{VisitObject, read_objects},
        text::{decode_text, without_mark},
    },
    paths::*,
};

pub mod batch {
    pub use crate::batch::*;
}

pub mod tables {
    pub use crate::tables::*;
}

pub fn at<E: std::fmt::Display>(
    path: &std::path::Path,
) -> impl Fn(E) -> crate::certificates::CredentialError {
    crate::certificates::at(path)
}
