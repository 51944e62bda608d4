//! Checks which host a request was sent to, and which web page or machine has sent it.

use std::net::{IpAddr, Ipv6Addr};

use actix_web::{
    dev::RequestHead,
    http::header::{FORWARDED, HOST, HeaderValue, ORIGIN, X_FORWARDED_FOR},
};
use url::Url;

/// The addresses that clients use for this node, in lower case.
pub(super) struct Addresses {
    addresses: Vec<String>,
    setting: &'static str,
    /// Whether to accept only requests from this machine.
    is_local: bool,
}

impl Addresses {
    pub(super) fn new(
        addresses: impl IntoIterator<Item = impl AsRef<str>>,
        setting: &'static str,
    ) -> Addresses {
        let addresses = addresses.into_iter().map(|address| address.as_ref().to_ascii_lowercase()).collect();
        Addresses { addresses, setting, is_local: false }
    }

    /// Accepts only requests from this machine.
    pub(super) fn local() -> Addresses {
        Addresses { addresses: Vec::new(), setting: "", is_local: true }
    }

    /// Returns an error if a request was sent to an unknown host, or by a page of another site. If callers
    /// must prove with a certificate or a token who they are, neither the host nor their own address matters.
    pub(super) fn check(&self, head: &RequestHead, must_identify: bool) -> Result<(), String> {
        let hosts: Vec<&str> = match head.headers().get_all(HOST).map(text).collect::<Vec<_>>() {
            // This is HTTP/1.0, or the request line contains the whole address. Browsers always send a host.
            hosts if hosts.is_empty() => head.uri.authority().map(|host| host.as_str()).into_iter().collect(),
            hosts => hosts,
        };
        if self.is_local && !must_identify && !is_from_this_machine(head, &hosts) {
            return Err(
                "rejected: this node answers this request only if it comes from the node's own machine, \
                        and is sent to localhost; use the command there\n"
                    .to_owned(),
            );
        }
        let setting = self.setting;
        if let Some(host) = hosts.iter().find(|host| !must_identify && !self.is_known_host(host)) {
            return Err(format!(
                "rejected: the request was sent to host {host:?}, which is not a known name of this node; \
                 use an IP address, or give this node an address with that name in the setting {setting}\n"
            ));
        }
        for origin in head.headers().get_all(ORIGIN).map(text) {
            let addresses = self.addresses.iter().map(String::as_str);
            if !hosts.iter().copied().chain(addresses).any(|host| is_same_origin(origin, host)) {
                let words =
                    format!("rejected: the request comes from a web page of another site, {origin:?}");
                return Err(match self.is_local {
                    true => words + "\n",
                    false => format!(
                        "{words}; this route accepts only pages from the nodes' own addresses, such as \
                         those in the setting {setting}; an application can open its own routes to other \
                         sites with `Service::with_public_routes`\n"
                    ),
                });
            }
        }
        Ok(())
    }

    fn is_known_host(&self, host: &str) -> bool {
        let name = name_of(host);
        name.parse::<IpAddr>().is_ok()
            || is_ipv6_in_brackets(name)
            || name.eq_ignore_ascii_case("localhost")
            || self.addresses.iter().any(|address| name_of(address).eq_ignore_ascii_case(name))
    }
}

/// Returns whether the header `Origin` names this host and port. The scheme is that of the page, because a
/// proxy can terminate TLS. An opaque origin, such as `null`, names no host.
pub fn is_same_origin(origin: &str, host: &str) -> bool {
    Url::parse(origin).is_ok_and(|page| {
        Url::parse(&format!("{}://{host}", page.scheme())).is_ok_and(|own| own.origin() == page.origin())
    })
}

/// Returns whether a request was sent from this machine, and to one of its loopback addresses. Requests that
/// a proxy on this machine forwards don't count.
fn is_from_this_machine(head: &RequestHead, hosts: &[&str]) -> bool {
    let is_loopback = |host: &&str| {
        let name = name_of(host);
        let name = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
        name.eq_ignore_ascii_case("localhost")
            || name.parse().is_ok_and(|address: IpAddr| address.is_loopback())
    };
    // Connections through a Unix socket have no address.
    head.peer_addr.is_none_or(|address| address.ip().to_canonical().is_loopback())
        && hosts.iter().all(is_loopback)
        && ![FORWARDED, X_FORWARDED_FOR].iter().any(|header| head.headers().contains_key(header))
}

fn text(value: &HeaderValue) -> &str {
    // A value that is not text can't be a known name.
    value.to_str().unwrap_or("?")
}

/// Returns a host without its port.
fn name_of(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

fn is_ipv6_in_brackets(name: &str) -> bool {
    let inside = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    inside.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::{Addresses, is_same_origin};

    #[test]
    fn an_origin_must_have_the_same_host_and_port() {
        for (origin, host, is_same) in [
            ("https://a.example", "A.example", true),
            ("https://a.example", "a.example:443", true),
            ("http://[::1]:7001", "[::1]:7001", true),
            ("http://a.example", "a.example:443", false),
            ("http://a.example:8080", "a.example", false),
            ("http://b.a.example", "a.example", false),
            ("capacitor://localhost", "localhost", false),
            ("null", "null", false),
            ("http://a.example", "", false),
        ] {
            assert_eq!(is_same_origin(origin, host), is_same, "{origin} {host}");
        }
    }

    #[test]
    fn a_local_guard_accepts_only_requests_from_this_machine() {
        let check = |caller: &str, headers: &[(&str, &str)]| {
            let mut request = TestRequest::default().peer_addr(caller.parse().unwrap());
            for header in headers {
                request = request.append_header(*header);
            }
            Addresses::local().check(request.to_http_request().head(), false)
        };
        for host in ["localhost:7001", "127.0.0.1:7001", "[::1]:7001", "127.9.9.9"] {
            for caller in ["127.0.0.1:5", "[::1]:5", "[::ffff:127.0.0.1]:5"] {
                assert_eq!(check(caller, &[("host", host), ("origin", &format!("http://{host}"))]), Ok(()));
            }
        }
        let rejected: [(&str, &[(&str, &str)]); 6] = [
            ("10.0.0.1:5", &[("host", "localhost")]),
            ("127.0.0.1:5", &[("host", "10.0.0.1:7001")]),
            ("127.0.0.1:5", &[("host", "db1.example.org")]),
            ("127.0.0.1:5", &[("host", "localhost"), ("x-forwarded-for", "10.0.0.1")]),
            ("127.0.0.1:5", &[("host", "localhost"), ("forwarded", "for=10.0.0.1")]),
            ("127.0.0.1:5", &[("host", "localhost:7001"), ("origin", "http://localhost:8080")]),
        ];
        for (caller, headers) in rejected {
            assert!(check(caller, headers).is_err(), "{caller} {headers:?}");
        }
    }
}
