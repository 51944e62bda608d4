//! `json`: one JSON request per write, without sessions.

use std::path::PathBuf;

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

#[derive(Args)]
pub struct Json {
    /// Path of another build of the plain map
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Duration of each measurement
    #[arg(long, value_parser = positive(), default_value_t = 3)]
    seconds: u32,
}

impl Json {
    pub fn run(&self, rounds: Rounds) -> Result {
        let baseline = self.baseline.clone().map(Program::Baseline);
        let programs = Vec::from_iter(baseline.into_iter().chain([Program::Plain]));
        rounds.compare(&programs, async |program| self.measure(program))
    }

    fn measure(&self, program: &Program) -> Result<Figures> {
        let cluster = Cluster::started(program, "")?;
        let requests = format!(
            r#"local all = {{}}
            wrk.headers["content-type"] = "application/json"
            function init() for key = 1, {KEYS} do
              local body = ('[["key-%09d","%s"]]'):format(key, ("v"):rep({VALUE_BYTES}))
              all[key] = wrk.format("POST", nil, nil, body)
            end end
            function request() return all[math.random({KEYS})] end"#
        );
        let url = cluster.http(cluster.leader()?).url("/raft/v1/write");
        let write = |seconds| wrk::run(&url, &requests, seconds)?.without_failures();
        write(1)?;
        Ok(vec![("64 connections: writes per second".into(), write(self.seconds)?)])
    }
}
