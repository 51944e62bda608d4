//! `delay`: the latency of requests, in round trips between the nodes.

use std::{fmt, time::Duration};

use clap::{Args, ValueEnum};

use crate::{
    Result,
    cluster::Cluster,
    load::{Load, Requests},
    positive,
    program::Program,
    proxy,
    rounds::Rounds,
    table::Figures,
};

#[derive(Args)]
pub struct Delay {
    /// The recommended sets of timeouts to compare
    #[arg(long, value_delimiter = ',', default_value = "default,zones,continents")]
    timeouts: Vec<Timeouts>,
    /// Round trip between two nodes. Clients connect directly
    #[arg(long, value_parser = positive(), default_value_t = 20)]
    round_trip_ms: u32,
}

/// The sets in `docs/src/reference/configuration.md`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Timeouts {
    Default,
    Zones,
    Continents,
}

impl Timeouts {
    fn flags(self) -> &'static str {
        match self {
            Timeouts::Default => "",
            Timeouts::Zones => {
                "--heartbeat-interval-ms 100 --election-timeout-min-ms 1000 --election-timeout-max-ms 2000"
            }
            Timeouts::Continents => {
                "--heartbeat-interval-ms 500 --election-timeout-min-ms 3000 --election-timeout-max-ms 6000 \
                 --request-timeout-ms 15000"
            }
        }
    }
}

impl fmt::Display for Timeouts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{self:?}")
    }
}

impl Delay {
    pub fn run(&self, rounds: Rounds) -> Result {
        rounds.compare(&self.timeouts, async |timeouts| self.measure(*timeouts).await)
    }

    async fn measure(&self, timeouts: Timeouts) -> Result<Figures> {
        let round_trip = Duration::from_millis(self.round_trip_ms.into());
        let mut cluster = Cluster::new(&Program::Plain, 3, timeouts.flags());
        let member =
            |node| Ok(format!("{node}={}", proxy::start(cluster.processes.address(node), round_trip)?));
        cluster.members = cluster.voters().map(member).collect::<Result<Vec<_>>>()?.join(",");
        cluster.start_voters()?;

        let leader = cluster.leader()?;
        let writes = Load::new(Requests::Write(cluster.connect().await?));
        let reads = async |first: usize| {
            let client = cluster.client(&[vec![first], cluster.others(first)].concat()).await;
            client.map(Requests::Read).map(Load::new)
        };
        let mut figures = Vec::new();
        for (name, load, in_flight) in [
            ("write", &writes, 1),
            ("write", &writes, 64),
            ("read on the leader", &reads(leader).await?, 64),
            ("read on a follower", &reads(cluster.others(leader)[0]).await?, 64),
        ] {
            let median_ms = load.run(in_flight, round_trip * 15).await?.median_ms;
            let label = format!("{in_flight} in flight: median {name}, round trips of {round_trip:?}");
            figures.push((label, median_ms / f64::from(self.round_trip_ms)));
        }
        if cluster.leader()? != leader {
            return Err("the leader has changed during the measurement".into());
        }
        Ok(figures)
    }
}
