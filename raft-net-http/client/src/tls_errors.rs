//! Finds the cause of a failed TLS handshake inside the error of an HTTP library.

use std::{error::Error, io, iter::successors};

pub(crate) const NO_TLS: &str = "this client has certificates, but the server there does not use TLS";

fn find<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut causes = successors(Some(error), |&error| {
        // The source of an I/O error is not the error that it contains, but the source of that one.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        inner.map(|inner| inner as &dyn Error).or_else(|| error.source())
    });
    causes.find_map(|error| error.downcast_ref())
}

/// Returns the reason if a node has rejected the certificate of this client.
pub(crate) fn rejection(error: &(dyn Error + 'static)) -> Option<String> {
    match find(error)? {
        rustls::Error::AlertReceived(alert) => Some(format!("{alert:?}")),
        _ => None,
    }
}

pub(crate) fn is_plain_text(error: &(dyn Error + 'static)) -> bool {
    matches!(find(error), Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)))
}
