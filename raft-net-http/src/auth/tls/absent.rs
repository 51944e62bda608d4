//! Replaces TLS in programs that are built without the feature `tls`.

use std::{convert::Infallible, path::Path};

use raft_actor::{
    transport::TransportError,
    types::{ClusterId, NodeId},
};
use raft_actor_protocol::{certificates::CredentialError, internal::at};

use crate::common::stream::{Connection, CountingStream};

/// The certificates of a node. This program is built without the feature `tls`, so no value of this type
/// exists.
#[derive(Clone, Debug)]
pub struct Tls(Infallible);

impl Tls {
    /// Returns an error, because this program is built without the feature `tls`.
    ///
    /// # Errors
    ///
    /// Always.
    pub fn load(folder: impl AsRef<Path>, _: ClusterId, _: NodeId) -> Result<Tls, CredentialError> {
        let reason = "this program does not support TLS; build it with the feature `tls` of raft-net-http";
        Err(at(folder.as_ref())(reason))
    }

    pub(crate) fn reload(&self) -> Result<bool, CredentialError> {
        match self.0 {}
    }

    #[cfg(feature = "settings")]
    pub(crate) fn load_public(&self, _: &Path) -> Result<(), CredentialError> {
        match self.0 {}
    }

    pub(crate) fn public_alarm(&self) -> Option<raft_actor::internal::Problem> {
        match self.0 {}
    }

    pub(crate) fn file_error(&self) -> Option<CredentialError> {
        match self.0 {}
    }

    pub(crate) fn version(&self) -> u64 {
        match self.0 {}
    }

    pub(crate) fn expiry(&self) -> crate::auth::expiry::Expiry {
        match self.0 {}
    }

    pub(crate) fn take_turn(&self) -> Option<()> {
        match self.0 {}
    }

    pub(crate) async fn connect(
        &self,
        _: NodeId,
        _: &str,
        _: CountingStream,
    ) -> Result<Box<dyn Connection>, TransportError> {
        match self.0 {}
    }
}
