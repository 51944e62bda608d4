//! Generates load with wrk, from prepared requests.

use std::{
    fmt::Display,
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::Command,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use crate::{
    Failure,
    nodes::{Cluster, version},
};

/// The number of keys.
pub(crate) const KEYS: usize = 10_000;

/// The Lua script for wrk. It reads one request per line from a file, creates all requests before the
/// measurement starts, and prints the results in one line. A line is a JSON body, or a method and a path.
const SCRIPT: &str = r#"
local requests, count, at = {}, 0, 0
wrk.headers["Content-Type"] = "application/json"
function init(arguments)
  for line in io.lines(arguments[2]) do
    count = count + 1
    local method, path = line:match("^(%u+) (/.*)")
    requests[count] = method and wrk.format(method, path) or wrk.format("POST", arguments[1], nil, line)
  end
end
function request()
  at = at % count + 1
  return requests[at]
end
function done(summary, latency)
  local errors = summary.errors
  io.write(string.format("bench %d %d %d %f %f %d\n", summary.requests, summary.duration, summary.bytes,
    latency:percentile(50), latency:percentile(99),
    errors.connect + errors.read + errors.write + errors.status + errors.timeout))
end
"#;

/// A directory with files of request bodies.
pub(crate) struct Load {
    directory: tempfile::TempDir,
}

/// The results of a run of wrk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    pub(crate) requests: u64,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// The average size of a response, including headers.
    pub(crate) answer_bytes: f64,
}

impl Load {
    /// # Errors
    ///
    /// Returns an error with installation instructions if wrk is not installed.
    pub(crate) fn new() -> Result<Load, Failure> {
        if version("wrk", "-v").is_none() {
            return Err(
                "`wrk` is not on the PATH. Debian and Ubuntu have it in the package wrk. For other systems, \
                 see https://github.com/wg/wrk"
                    .into(),
            );
        }
        let directory = tempfile::tempdir()?;
        fs::write(directory.path().join("script.lua"), SCRIPT)?;
        Ok(Load { directory })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes request bodies to the file `name`. A line such as `GET /seats/1` is a request without a body.
    pub(crate) fn keep(&self, name: &str, bodies: impl Iterator<Item = impl Display>) -> Result<(), Failure> {
        let mut file = std::io::BufWriter::new(File::create(self.file(name))?);
        for body in bodies {
            writeln!(file, "{body}")?;
        }
        Ok(file.flush()?)
    }

    /// Sends the bodies in the file `name` to the route `path` of a node, one after the other and repeatedly.
    /// Uses one thread and keeps `connections` connections open.
    ///
    /// # Errors
    ///
    /// Returns an error if any request fails.
    pub(crate) fn run(
        &self,
        (cluster, node): (&Cluster, usize),
        path: &str,
        name: &str,
        connections: u64,
        seconds: u64,
    ) -> Result<Seen, Failure> {
        // wrk can't send a certificate.
        let token = cluster.token().map(|token| format!("authorization: Bearer {token}"));
        let output = Command::new("wrk")
            .args(token.iter().flat_map(|header| ["-H", header]))
            .args(["-t1", &format!("-c{connections}"), &format!("-d{seconds}s"), "--timeout", "10s", "-s"])
            .arg(self.file("script.lua"))
            .arg(cluster.url(node))
            .args(["--", path])
            .arg(Path::new(&self.file(name)))
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let line = text.lines().find_map(|line| line.strip_prefix("bench "));
        let numbers: Option<Vec<f64>> =
            line.map(|line| line.split(' ').filter_map(|number| number.parse().ok()).collect());
        let message = || format!("wrk: {text}{}", String::from_utf8_lossy(&output.stderr));
        let Some(&[requests, duration, bytes, p50, p99, errors]) = numbers.as_deref() else {
            return Err(message().into());
        };
        if errors > 0.0 || requests == 0.0 {
            return Err(format!("{errors} requests failed: {}", message()).into());
        }
        Ok(Seen {
            requests: requests as u64,
            per_second: requests * 1e6 / duration,
            p50_ms: p50 / 1e3,
            p99_ms: p99 / 1e3,
            answer_bytes: bytes / requests,
        })
    }
}

/// Returns the encoded key with this number.
pub(crate) fn key(number: usize) -> String {
    STANDARD.encode(format!("key{number:08}"))
}

/// Returns a put with a value of `bytes` bytes for each key, in scattered order.
pub(crate) fn puts(keys: usize, bytes: usize) -> impl Iterator<Item = Value> {
    let value =
        move |number: usize| (0..bytes).map(|at| (at.wrapping_mul(31) ^ number) as u8).collect::<Vec<u8>>();
    jumping(keys).map(move |number| json!({ "key": key(number), "value": STANDARD.encode(value(number)) }))
}

/// Returns a range request for each key, in scattered order.
pub(crate) fn ranges(keys: usize, serializable: bool) -> impl Iterator<Item = Value> {
    jumping(keys).map(move |number| {
        if serializable {
            json!({ "key": key(number), "serializable": true })
        } else {
            json!({ "key": key(number) })
        }
    })
}

/// Returns all numbers below `count` in scattered order. This works because 7,919 is a prime number, and
/// `count` is not a multiple of it.
fn jumping(count: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |number| number * 7_919 % count)
}
