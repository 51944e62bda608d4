//! What both the server and the routes know about the text formats of requests.

/// The content type of a batch in JSON.
pub(crate) const JSON_LINES: &str = "application/x-ndjson";
