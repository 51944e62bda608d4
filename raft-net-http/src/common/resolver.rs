//! Looks up host names, although the name server may be slow or down.
//!
//! Each lookup runs on a thread of its own, because a runtime waits for its blocking pool when it stops. All
//! callers in the process share the lookups, so a name has at most one thread.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    thread,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// If a lookup takes longer, callers continue with the previous result.
const FRESH_TIMEOUT: Duration = Duration::from_millis(50);

/// How long a caller waits without a previous result. The lookup continues, and serves the next attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// How many names to remember.
const HOSTS_MAX: usize = 1024;

static HOSTS: Mutex<BTreeMap<String, Host>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Host {
    /// The result of the last successful lookup, without ports.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup has failed.
    error: Option<String>,
    /// The address that has worked last.
    preferred: Option<IpAddr>,
    /// When the running lookup has started, and a channel that closes when it ends.
    lookup: Option<(Instant, watch::Receiver<()>)>,
}

/// Returns the addresses for `host:port`, at least one. If the lookup is slow or fails, returns the previous
/// result. A later call returns the new one.
///
/// The error has the kind `InvalidInput` if `address` has another form. Any other error may pass.
pub(crate) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let (name, port): (&str, u16) = split(address).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidInput, "the address must have the form host:port")
    })?;
    let (at_most, mut ended): (Duration, watch::Receiver<()>) = start_lookup(name)?;
    let has_ended: bool = timeout(at_most, ended.changed()).await.is_ok();
    let mut hosts: MutexGuard<'_, _> = HOSTS.lock();
    let host: &Host = hosts.entry(name.to_owned()).or_default();
    if host.addresses.is_empty() {
        return Err(io::Error::other(match &host.error {
            Some(error) if has_ended => format!("cannot resolve {name}: {error}"),
            _ => format!("cannot resolve {name}: the DNS lookup is slow"),
        }));
    }
    let mut addresses: Vec<SocketAddr> = host.addresses.clone();
    addresses.iter_mut().for_each(|address| address.set_port(port));
    addresses.sort_by_key(|address| Some(address.ip()) != host.preferred);
    Ok(addresses)
}

/// Makes [`resolve`] return `working` first, as long as the name has this address.
pub(crate) fn prefer(address: &str, working: SocketAddr) {
    if let Some((name, _)) = split(address)
        && let Some(host) = HOSTS.lock().get_mut(name)
    {
        host.preferred = Some(working.ip());
    }
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (name, port): (&str, &str) = address.rsplit_once(':')?;
    // getaddrinfo reads a named zone, as in `[fe80::1%eth0]`, only without the brackets.
    let name: &str = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    let is_invalid = |letter: char| letter.is_whitespace() || letter.is_control() || letter == '/';
    (!name.is_empty() && !name.contains(is_invalid)).then_some((name, port.parse().ok()?))
}

/// Starts a lookup unless one is running. Returns how long to wait for it, and its channel.
fn start_lookup(name: &str) -> io::Result<(Duration, watch::Receiver<()>)> {
    let mut hosts: MutexGuard<'_, BTreeMap<String, Host>> = HOSTS.lock();
    if hosts.len() > HOSTS_MAX {
        hosts.retain(|_, host| host.lookup.is_some());
    }
    let host: &mut Host = hosts.entry(name.to_owned()).or_default();
    let (started, ended): (Instant, watch::Receiver<()>) = match host.lookup.clone() {
        Some(running) => running,
        None => {
            let (name, (running, ended)) = (name.to_owned(), watch::channel(()));
            thread::Builder::new().name("dns lookup".to_owned()).spawn(move || {
                look_up(name);
                drop(running);
            })?;
            host.lookup.insert((Instant::now(), ended)).clone()
        }
    };
    match host.addresses.is_empty() {
        true => Ok((LOOKUP_TIMEOUT, ended)),
        false => Ok((FRESH_TIMEOUT.saturating_sub(started.elapsed()), ended)),
    }
}

fn look_up(name: String) {
    let found: io::Result<Vec<SocketAddr>> = (name.as_str(), 0).to_socket_addrs().map(Iterator::collect);
    let mut hosts: MutexGuard<'_, BTreeMap<String, Host>> = HOSTS.lock();
    let host: &mut Host = hosts.entry(name).or_default();
    host.lookup = None;
    match found {
        Ok(addresses) if addresses.is_empty() => host.error = Some("the name has no address".to_owned()),
        Ok(addresses) => (host.addresses, host.error) = (addresses, None),
        Err(error) => host.error = Some(error.to_string()),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #[tokio::test]
    async fn an_ipv6_zone_can_have_a_name() {
        assert_eq!(super::resolve("[fe80::1%lo]:7").await.unwrap(), ["[fe80::1%1]:7".parse().unwrap()]);
    }
}
