//! What both the server and the routes know about the text formats of requests.

/// The content type of a batch in JSON.
pub(crate) const JSON_LINES: &str = "application/x-ndjson";

/// Windows programs often begin a file in UTF-8 with this.
pub(crate) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
