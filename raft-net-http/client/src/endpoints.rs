//! The addresses of the nodes that a client contacts.

use raft_actor_protocol::{Address, ParseError, parse_list};

/// Returns each address as `host:port`, with `https://` if it had that. Each text can be a list. An invalid
/// address stays as it is, so that [`url`] reports it for each request.
pub(crate) fn endpoints(lists: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let normalize = |text: String| match Address::parse_endpoint(&text) {
        Ok(address) if address.is_https() => format!("https://{address}"),
        Ok(address) => address.to_string(),
        Err(_) => text,
    };
    lists.into_iter().flat_map(|list| parse_list(list.as_ref())).map(normalize).collect()
}

/// Returns the URL of a route. If the address begins with `https://`, the client needs certificates, because
/// it must not send anything without encryption.
pub(crate) fn url(address: &str, has_certificates: bool, path: &str) -> Result<String, String> {
    let address: Result<Address, ParseError> =
        Address::parse_endpoint(address).and_then(|address| address.with_certificates(has_certificates));
    let scheme: &str = if has_certificates { "https" } else { "http" };
    address.map(|address| format!("{scheme}://{address}{path}")).map_err(|error| error.to_string())
}
