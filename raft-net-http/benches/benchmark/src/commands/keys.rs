//! `keys`: one JSON request per write, with and without a new idempotency key.

use clap::Args;

use crate::{
    Result,
    cluster::Cluster,
    load::{KEYS, VALUE_BYTES},
    positive,
    program::Program,
    rounds::Rounds,
    table::Figures,
    wrk,
};

const WITH_KEYS: &str = "with keys";

#[derive(Args)]
pub struct Keys {
    /// Duration of each measurement
    #[arg(long, value_parser = positive(), default_value_t = 10)]
    seconds: u32,
}

impl Keys {
    pub fn run(&self, rounds: Rounds) -> Result {
        rounds.compare(&["without keys", WITH_KEYS], async |variant| self.measure(*variant == WITH_KEYS))
    }

    fn measure(&self, has_keys: bool) -> Result<Figures> {
        // A fast machine would reach the default limit.
        let flags = "--idempotency-key-lifetime 1h --idempotency-keys-max 9000000";
        let cluster = Cluster::started(&Program::Plain, flags)?;
        let url = cluster.http(cluster.leader()?).url("/raft/v1/write");
        // Both variants send a header, so that wrk does the same work.
        let header = if has_keys { "idempotency-key" } else { "x-ignored-field" };
        let write = |run: u8, seconds| {
            let requests = format!(
                r#"local all, count = {{}}, 0
                function init() for key = 1, {KEYS} do
                  local body = ('[["key-%09d","%s"]]'):format(key, ("v"):rep({VALUE_BYTES}))
                  local headers = {{ ["content-type"] = "application/json", ["{header}"] = "{run}-%034d" }}
                  all[key] = wrk.format("POST", nil, headers, body)
                end end
                function request() count = count + 1; return all[math.random({KEYS})]:format(count) end"#
            );
            wrk::run(&url, &requests, seconds)?.without_failures()
        };
        write(1, 1)?;
        let (before, per_second) = (cluster.memory("VmRSS")?, write(2, self.seconds)?);
        let grown = (cluster.memory("VmRSS")? - before) * f64::from(1 << 20);
        Ok(vec![
            ("64 connections: writes per second".into(), per_second),
            ("Growth of memory per write, in bytes".into(), grown / per_second / f64::from(self.seconds)),
        ])
    }
}
