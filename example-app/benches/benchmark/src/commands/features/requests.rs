//! The requests per second through each interface, and with each feature.

use std::{
    io::{BufRead, BufReader},
    ops::Range,
    time::{Duration, Instant},
};

use raft_service::tokio::{task, time};

use crate::{
    Result,
    cluster::Cluster,
    load::{Load, Requests},
    metering::{Command, LAST_SUBJECT, Queue},
    program::Program,
    reports::{self, Script},
    table::Figures,
    wrk,
};

const IN_FLIGHT: u32 = 64;
const FEED_READERS: usize = 4;
const WAITING_KEYS: u64 = 1_000_000;
const DUE_KEYS: u64 = 100_000;
/// How many keys one command schedules.
const REMINDED_KEYS: usize = 5000;

pub const PLAIN_WRITES: &str = "axum: writes per second";
pub const PLAIN_READS: &str = "axum: reads per second";

pub struct Rates<'a> {
    pub cluster: &'a mut Cluster,
    pub retention: u64,
    pub seconds: u32,
    pub failures: u64,
}

impl Rates<'_> {
    /// Starts the stopped nodes with each server, and leaves them running with TLS.
    pub async fn measure(mut self) -> Result<Figures> {
        let mut figures = Figures::new();
        self.restart("axum")?;
        let leader = self.cluster.leader()?;
        let (follower, plain) = (self.cluster.others(leader)[0], [Script::WRITE, Script::READ]);
        figures.extend(self.through_wrk("axum", leader, plain)?);
        figures.extend(self.through_client("Rust client").await?);
        figures.extend(self.through_wrk("axum, a follower", follower, plain)?);
        let indexed = plain.map(|script| Script { is_indexed: true, ..script });
        figures.extend(self.through_wrk("axum, indexes", leader, indexed)?);
        let (lone, batch) = (self.rate(leader, 1, Script::WRITE)?, Script { events: 100, ..Script::WRITE });
        figures.extend([
            ("axum, one in flight: writes per second".into(), lone),
            ("axum, the feed: writes per second".into(), self.feed(leader, follower).await?),
            ("axum, an outbox: writes per second".into(), self.outbox(leader).await?),
            ("axum, batches of 100: rows per second".into(), 100.0 * self.rate(leader, IN_FLIGHT, batch)?),
        ]);
        self.restart("actix-web")?;
        figures.extend(self.through_wrk("actix-web", self.cluster.leader()?, plain)?);
        self.cluster.enable_tls()?;
        self.restart("axum")?;
        figures.extend(self.through_wrk("axum, TLS", self.cluster.leader()?, plain)?);
        figures.extend(self.through_client("Rust client, TLS").await?);
        figures.extend(self.words_and_schedules().await?);
        figures.push(("Failed requests".into(), self.failures as f64));
        Ok(figures)
    }

    /// These rows stay in the tables, so they come last, and use TLS.
    async fn words_and_schedules(&mut self) -> Result<Figures> {
        let (leader, mut figures) = (self.cluster.leader()?, Figures::new());
        let label = |name: &str| format!("axum, TLS, {name}: writes per second");
        figures.push((
            label("a moved key"),
            self.rate(leader, IN_FLIGHT, Script { reminds: true, ..Script::WRITE })?,
        ));
        self.remind(0..WAITING_KEYS, 86_400).await?;
        figures.push((label("a million waiting keys"), self.rate(leader, IN_FLIGHT, Script::WRITE)?));
        // The measurement must begin before the date, and outlast the keys.
        let (began, delay) = (Instant::now(), 10);
        for first in (0..DUE_KEYS).step_by(REMINDED_KEYS) {
            self.remind(first..first + REMINDED_KEYS as u64, delay - began.elapsed().as_secs().min(delay))
                .await?;
        }
        time::sleep_until((began + Duration::from_secs(delay)).into()).await;
        let outcome =
            wrk::run_on(IN_FLIGHT, &self.cluster.url(leader), &Script::WRITE.lua(self.retention), 5)?;
        self.failures += outcome.failures;
        figures.push((label("100,000 due keys"), outcome.per_second));
        figures.push(("axum, TLS, 100,000 due keys: p99, ms".into(), outcome.p99_ms));
        figures.push((
            label("five words"),
            self.rate(leader, IN_FLIGHT, Script { has_words: true, ..Script::WRITE })?,
        ));
        Ok(figures)
    }

    async fn remind(&self, keys: Range<u64>, seconds: u64) -> Result {
        let client = self.cluster.log_in().await?;
        for first in keys.step_by(REMINDED_KEYS) {
            client.write(Command::Remind { keys: first..first + REMINDED_KEYS as u64, seconds }).await?;
        }
        Ok(())
    }

    /// Also warms the caches.
    fn restart(&mut self, server: &'static str) -> Result {
        self.cluster.stop_voters()?;
        self.cluster.program = Program::Metering { server };
        self.cluster.start_voters()?;
        let url = self.cluster.url(self.cluster.leader()?);
        [Script::WRITE, Script::READ]
            .into_iter()
            .try_for_each(|script| wrk::run(&url, &script.lua(self.retention), 1).map(drop))
    }

    fn rate(&mut self, node: usize, in_flight: u32, script: Script) -> Result<f64> {
        let (url, lua) = (self.cluster.url(node), script.lua(self.retention));
        let outcome = wrk::run_on(in_flight, &url, &lua, self.seconds)?;
        self.failures += outcome.failures;
        Ok(outcome.per_second)
    }

    fn through_wrk(&mut self, name: &str, node: usize, [write, read]: [Script; 2]) -> Result<Figures> {
        Ok(vec![
            (format!("{name}: writes per second"), self.rate(node, IN_FLIGHT, write)?),
            (format!("{name}: reads per second"), self.rate(node, IN_FLIGHT, read)?),
        ])
    }

    async fn through_client(&self, name: &str) -> Result<Figures> {
        let (client, mut figures) = (self.cluster.log_in().await?, Figures::new());
        let write = Requests::Report { client: client.clone(), retention: self.retention };
        for (kind, requests) in [("writes", write), ("reads", Requests::Latest(client))] {
            let result = Load::new(requests).run(IN_FLIGHT, Duration::from_secs(self.seconds.into())).await?;
            figures.push((format!("{name}: {kind} per second"), result.per_second));
        }
        Ok(figures)
    }

    async fn feed(&mut self, leader: usize, follower: usize) -> Result<f64> {
        let (node, mut readers) = (self.cluster.http(follower), Vec::new());
        for _ in 0..FEED_READERS {
            let response = node.agent.get(node.url("/live")).header("authorization", "Bearer t1").call()?;
            let mut lines =
                BufReader::new(response.into_body().into_reader()).lines().map_while(|it| it.ok());
            readers.push(task::spawn_blocking(move || lines.any(|line| line.contains(LAST_SUBJECT))));
        }
        self.until_received(leader, Queue::Feed, async |_| {
            for reader in readers {
                reader.await?.then_some(()).ok_or("the feed has ended before its last event")?;
            }
            Ok(())
        })
        .await
    }

    async fn outbox(&mut self, leader: usize) -> Result<f64> {
        self.until_received(leader, Queue::Outbox, async |cluster| {
            let is_delivered = || cluster.processes.logs().contains(LAST_SUBJECT);
            cluster.retry(|| Ok(is_delivered().then_some(()).ok_or("the last event is not delivered")?))
        })
        .await
    }

    /// The rate includes the time that the receivers need after the last write.
    async fn until_received(
        &mut self,
        leader: usize,
        queue: Queue,
        wait_for_last: impl AsyncFnOnce(&Cluster) -> Result,
    ) -> Result<f64> {
        let (client, mut last) = (self.cluster.log_in().await?, reports::report(0, self.retention, 1));
        (last.queue, last.events[0].subject) = (Some(queue), LAST_SUBJECT.into());
        let rate = self.rate(leader, IN_FLIGHT, Script { queue: Some(queue), ..Script::WRITE })?;
        let (ended, seconds) = (Instant::now(), f64::from(self.seconds));
        client.write(Command::Record(last)).await?;
        wait_for_last(self.cluster).await?;
        Ok(rate * seconds / (seconds + ended.elapsed().as_secs_f64()))
    }
}
