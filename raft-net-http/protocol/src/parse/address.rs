//! Network addresses.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr},
};

use super::{ParseError, trim};

/// A host and its port, from `host:port` or from a URL such as `http://host:port/`.
///
/// It prints as `host:port`. The host keeps its spelling, so it still equals what a log or a peer has stored.
/// Compare addresses with [`Address::is_same`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Address {
    /// Without brackets.
    host: String,
    has_brackets: bool,
    port: Option<u16>,
    is_https: bool,
    /// The `user@` and the `/path` for a proxy, or empty texts.
    proxy: [String; 2],
}

impl Address {
    /// Parses an address with a port. A server can listen on it.
    ///
    /// # Errors
    ///
    /// The host or the port is invalid or missing, or the URL has another scheme, a user, a path or a query.
    pub fn parse(text: &str) -> Result<Address, ParseError> {
        let address: Result<Address, &str> = split(text).and_then(|address| match address.port {
            _ if address.proxy.iter().any(|part| !part.is_empty()) => {
                Err("it must not have a path or a user")
            }
            Some(_) => Ok(address),
            None => Err("the port is missing"),
        });
        address.map_err(|cause| malformed(text, cause))
    }

    /// Parses an address to which a client connects. Without a port, the scheme decides it. For a proxy, the
    /// address can have a user and a path.
    ///
    /// # Errors
    ///
    /// The host or the port is invalid, or the URL has another scheme or a query.
    pub fn parse_endpoint(text: &str) -> Result<Address, ParseError> {
        split(text).map(Address::with_brackets).map_err(|cause| malformed(text, cause))
    }

    /// Checks that other machines can connect to this address, as they must to that of a member.
    ///
    /// # Errors
    ///
    /// The host is a wildcard such as `0.0.0.0`, or the port is 0.
    pub fn for_member(self) -> Result<Address, ParseError> {
        let cause: &str = match self.port {
            _ if self.is_wildcard() => "a wildcard is only for listening; use the node's name or IP address",
            None | Some(0) => "nobody can connect to port 0; use the port on which the node listens",
            Some(_) => return Ok(self.with_brackets()),
        };
        Err(ParseError::new(&self.to_string(), "the address of a member", cause))
    }

    /// Checks that `https://` gets the TLS that it asks for. With certificates, every address uses TLS.
    ///
    /// # Errors
    ///
    /// The address began with `https://`, but there are no certificates.
    pub fn with_certificates(self, has_certificates: bool) -> Result<Address, ParseError> {
        if self.is_https && !has_certificates {
            let cause: &str = "an address with https needs the certificates of the cluster";
            return Err(ParseError::new(&format!("https://{self}"), "usable without TLS", cause));
        }
        Ok(self)
    }

    /// Returns the host name or the IP address, without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port. Only [`Address::parse_endpoint`] allows an address without one.
    pub fn port(&self) -> Option<u16> {
        self.port
    }

    /// Returns whether the text began with `https://`.
    pub fn is_https(&self) -> bool {
        self.is_https
    }

    /// Returns whether the host stands for all interfaces, as `0.0.0.0` and `[::]` do.
    pub fn is_wildcard(&self) -> bool {
        // The resolver reads `0` as `0.0.0.0`.
        self.host.chars().all(|it| it == '0' || it == '.') || self.ip().is_some_and(|ip| ip.is_unspecified())
    }

    /// Returns whether both addresses are spellings of the same host and port. Does not resolve names.
    pub fn is_same(&self, other: &Address) -> bool {
        let is_same_ip: bool = self.ip().is_some() && (self.ip(), self.zone()) == (other.ip(), other.zone());
        self.port == other.port && (is_same_ip || self.host.eq_ignore_ascii_case(&other.host))
    }

    fn ip(&self) -> Option<IpAddr> {
        self.host.split('%').next()?.parse().ok().map(|ip: IpAddr| ip.to_canonical())
    }

    fn zone(&self) -> Option<&str> {
        self.host.split_once('%').map(|(_, zone)| zone)
    }

    /// A URL needs brackets around an IPv6 address. A listener does not.
    fn with_brackets(self) -> Address {
        Address { has_brackets: self.host.contains(':'), ..self }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [user, path]: &[String; 2] = &self.proxy;
        formatter.write_str(user)?;
        match self.has_brackets {
            true => write!(formatter, "[{}]", self.host)?,
            false => formatter.write_str(&self.host)?,
        }
        self.port.map_or(Ok(()), |port| write!(formatter, ":{port}"))?;
        formatter.write_str(path)
    }
}

fn malformed(text: &str, cause: &str) -> ParseError {
    ParseError::new(text, "of the form host:port", cause)
}

// Not a URI authority, which allows `user@` and shell characters, and rejects `:::7001`.
fn split(text: &str) -> Result<Address, &'static str> {
    let (scheme, rest): (&str, &str) = trim(text).split_once("://").unwrap_or(("http", trim(text)));
    let is_https: bool = scheme.eq_ignore_ascii_case("https");
    if !is_https && !scheme.eq_ignore_ascii_case("http") {
        return Err("a URL must begin with http:// or https://");
    }
    let rest: &str = rest.trim_end_matches('/');
    if rest.contains(['?', '#']) || rest.contains("://") {
        return Err("it must not have a query, a fragment or a second scheme");
    }
    let (rest, path): (&str, &str) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (user, rest): (&str, &str) = rest.split_at(rest.rfind('@').map_or(0, |at| at + 1));
    if !user.chars().chain(path.chars()).all(|it| it.is_ascii_graphic() && !"\"'".contains(it)) {
        return Err("its user or its path has a character that a URL must escape");
    }
    let (host, port): (&str, Option<&str>) = match rest.rsplit_once(':') {
        Some((host, port)) if !rest.ends_with(']') => (host, Some(port)),
        _ => (rest, None),
    };
    let inside: Option<&str> = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host: &str = inside.unwrap_or(host);
    match inside.is_some() || host.contains(':') {
        true if is_ipv6(host) => {}
        true => return Err("expected one host and one port; write an IPv6 address as [::1]:7001"),
        false => check_name(host)?,
    }
    let port: Option<u16> =
        port.map(str::parse).transpose().map_err(|_| "the port must be a number up to 65535")?;
    let proxy: [String; 2] = [user, path].map(str::to_owned);
    Ok(Address { host: host.to_owned(), has_brackets: inside.is_some(), port, is_https, proxy })
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it))
}

/// An IPv6 address can have a zone, as in `fe80::1%eth0`.
pub(super) fn is_ipv6(host: &str) -> bool {
    let (ip, has_valid_zone): (&str, bool) =
        host.split_once('%').map_or((host, true), |(ip, zone)| (ip, is_name(zone)));
    has_valid_zone && ip.parse::<Ipv6Addr>().is_ok()
}

/// Checks a host name or an IPv4 address.
fn check_name(host: &str) -> Result<(), &'static str> {
    let labels: Vec<&str> = host.strip_suffix('.').unwrap_or(host).split('.').collect();
    if host.is_empty() {
        return Err("the host is missing");
    }
    if !labels.iter().copied().all(is_name) {
        return Err("a host name consists of letters, digits, - and _, with single dots between its parts");
    }
    // The resolver would read `010` as 8, `10.0.1` as 10.0.0.1, and a lone port as an IP address.
    let is_octet = |it: &&str| it.parse::<u8>().is_ok_and(|octet| octet < 8 || !it.starts_with('0'));
    let is_numeric: bool = host.chars().all(|it| it.is_ascii_digit() || it == '.');
    let is_ipv4: bool = labels.len() == 4 && labels.iter().all(is_octet);
    if is_numeric && labels.len() == 1 && host != "0" {
        return Err("a number alone is no host; write a host and a port, such as 127.0.0.1:7001");
    }
    if is_numeric && !is_ipv4 && !["0", "127.1"].contains(&host) {
        return Err("an IPv4 address consists of four numbers up to 255, without leading zeros");
    }
    Ok(())
}

/// Returns whether two texts are spellings of one address.
pub fn is_same_address(one: &str, other: &str) -> bool {
    matches!((Address::parse(one), Address::parse(other)), (Ok(one), Ok(other)) if one.is_same(&other))
}
