//! The configuration with which handlers see the scheme `https`, in every supported version of actix-web.

use std::net::SocketAddr;

use actix_web::dev::AppConfig;

pub(super) fn for_https(address: SocketAddr) -> AppConfig {
    AppConfig::new(address).with_secure(true)
}

/// Gives actix-web 4.24 the public constructor of 4.25. Rust prefers a type's own public functions to those
/// of a trait, so later versions use nothing of this.
#[allow(dead_code, reason = "the version of actix-web decides")]
trait Backport: Sized {
    fn new(address: SocketAddr) -> Self;

    fn with_secure(self, is_secure: bool) -> Self;

    /// Keeps the backport compiling with a version that has dropped this hidden function.
    fn __priv_test_new(_: bool, _: String, _: SocketAddr) -> Self {
        unreachable!("actix-web 4.24 has this function, and later versions don't use the backport")
    }
}

#[allow(deprecated, reason = "4.24 has no other constructor")]
impl Backport for AppConfig {
    fn new(address: SocketAddr) -> AppConfig {
        AppConfig::__priv_test_new(false, address.to_string(), address)
    }

    fn with_secure(self, is_secure: bool) -> AppConfig {
        AppConfig::__priv_test_new(is_secure, self.host().to_owned(), self.local_addr())
    }
}
