//! A network on this machine. Each node has its own network namespace, and a bridge connects the namespaces
//! with this process. Connections between nodes can be cut while clients still reach all nodes.

use std::{
    process::{Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
};

/// The namespaces and the bridge between them. Dropping this removes them.
pub struct Network {
    number: u32,
    nodes: usize,
}

impl Network {
    /// Creates a namespace for each node. Needs root and `ip`.
    ///
    /// # Errors
    ///
    /// Returns a message that names the operation that this machine does not allow.
    pub fn new(nodes: usize) -> Result<Network, String> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        // The bridge reserves the number. Only its owner may exist, because a drop removes the network.
        let network = loop {
            let number = (std::process::id() * 8 + NEXT.fetch_add(1, Ordering::Relaxed)) % 16_384;
            match ip(&format!("link add {} type bridge", name(number, 0))) {
                Err(error) if error.contains("File exists") => {}
                added => break added.map(|()| Network { number, nodes })?,
            }
        };
        // When this machine gains or loses an address, Chromium fails the requests that are still connecting,
        // also those of other tests. So the bridge gets a local route in place of an address.
        let (bridge, own) = (network.name(0), network.host(0));
        set_up_without_address(&bridge)?;
        ip(&format!("route add local {own} dev {bridge}"))?;
        for node in 1..=nodes {
            let (name, host) = (network.name(node), network.host(node));
            ip(&format!("netns add {name}"))?;
            ip(&format!("link add {name} type veth peer name eth0 netns {name}"))?;
            ip(&format!("link set {name} master {bridge}"))?;
            set_up_without_address(&name)?;
            ip(&format!("route add {host} dev {bridge} src {own}"))?;
            ip(&format!("-n {name} addr add {host}/24 dev eth0"))?;
            ip(&format!("-n {name} link set eth0 up"))?;
            ip(&format!("-n {name} link set lo up"))?;
        }
        Ok(network)
    }

    /// Returns the IP address of a node. Node 0 is this process.
    pub fn host(&self, node: usize) -> String {
        format!("10.{}.{}.{}", 192 + self.number / 256, self.number % 256, node + 1)
    }

    /// Returns the words before a command that run it in the namespace of a node.
    pub fn inside(&self, node: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.name(node)].map(str::to_owned).to_vec()
    }

    /// Drops everything that `from` sends to `to`. The other direction still works.
    pub fn cut(&self, from: usize, to: usize) {
        let route = format!("-n {} route add blackhole {}/32", self.name(from), self.host(to));
        ip(&route).expect("the route can be added");
    }

    /// Restores a connection that was cut with `cut`.
    pub fn heal(&self, from: usize, to: usize) {
        let route = format!("-n {} route del blackhole {}/32", self.name(from), self.host(to));
        ip(&route).expect("the route can be removed");
    }

    /// Returns the name of a node's namespace and of its network interface. Node 0 is the bridge.
    fn name(&self, node: usize) -> String {
        name(self.number, node)
    }
}

fn name(network: u32, node: usize) -> String {
    format!("raft{network}n{node}")
}

/// Activates an interface, and keeps the kernel from giving it an IPv6 address.
fn set_up_without_address(interface: &str) -> Result<(), String> {
    // This fails on a machine without IPv6, which does not need it.
    let _ = ip(&format!("link set {interface} addrgenmode none"));
    ip(&format!("link set {interface} up"))
}

impl Drop for Network {
    fn drop(&mut self) {
        // If a namespace was never created, removing it fails, which is not an error.
        for node in 1..=self.nodes {
            let _ = ip(&format!("link del {}", self.name(node)));
            let _ = ip(&format!("netns del {}", self.name(node)));
        }
        let _ = ip(&format!("link del {}", self.name(0)));
    }
}

fn ip(words: &str) -> Result<(), String> {
    let run = Command::new("ip").args(words.split(' ')).stdin(Stdio::null()).output();
    let output = run.map_err(|error| format!("`ip` cannot be run ({error})"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("`ip {words}` has failed: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
