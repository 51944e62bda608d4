//! The clients: writers with sessions or a login, readers of each node and the feed, and the webhook.

use std::{
    io::{BufRead, BufReader},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use raft_harness::{http::agent, mock};
use raft_service::{ClientConfig, ConnectOptions, connect, connect_sharded, raft_actor_client::Operator};
use serde_json::Value;
use tokio::runtime;

use crate::{
    Result,
    app::{Command, Form, Memory},
    ledger::Ledger,
    torture::TIMEOUT,
};

pub(crate) const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

const WRITERS: usize = 4;

/// The load is light, so that debug builds keep their default election timeouts.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Load {
    ledger: Mutex<Ledger>,
    pub(crate) stops_writing: AtomicBool,
    pub(crate) stops_reading: AtomicBool,
}

impl Load {
    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no check panics")
    }

    /// Starts the receiver of the outbox, and returns its address. It refuses some events.
    pub(crate) fn serve_webhook(self: Arc<Load>, host: &str) -> String {
        mock::serve_on(host, move |request, stream| {
            let path = Vec::from_iter(request.split(' ').nth(1).unwrap_or_default().splitn(4, '/'));
            match path[..] {
                [_, key, count, idempotency_key] if fastrand::u8(..100) > 0 => {
                    self.ledger().delivered(key, count.parse().unwrap_or(0), idempotency_key);
                    mock::send(stream, "200 OK", "");
                }
                _ => mock::send(stream, "503 Service Unavailable", ""),
            }
        })
    }

    pub(crate) fn start(self: &Arc<Load>, form: Form, has_login: bool, addresses: &[String]) {
        for writer in 0..WRITERS {
            let (load, mut addresses) = (self.clone(), addresses.to_vec());
            addresses.rotate_left(writer);
            thread::spawn(move || {
                let runtime = runtime::Builder::new_current_thread().enable_all().build();
                if let Err(error) =
                    runtime.expect("a runtime starts").block_on(load.connect(form, has_login, addresses))
                {
                    load.ledger().fail(format!("availability: a write has failed: {error}"));
                }
            });
        }
        for address in addresses {
            let node = Operator::new([address], Duration::from_secs(3));
            self.repeat(move |load| load.read(&node, random_key()));
        }
        for key in KEYS {
            let (addresses, mut last) = (addresses.to_vec(), "0".to_owned());
            self.repeat(move |load| {
                load.follow(&addresses[fastrand::usize(..addresses.len())], key, &mut last)
            });
        }
    }

    fn repeat(self: &Arc<Load>, mut request: impl FnMut(&Load) -> Result + Send + 'static) {
        let load = self.clone();
        thread::spawn(move || {
            while !load.stops_reading.load(Ordering::Relaxed) {
                // The node may be down. A wrong result goes to the ledger.
                let _ = request(&load);
                thread::sleep(PAUSE);
            }
        });
    }

    async fn connect(&self, form: Form, has_login: bool, addresses: Vec<String>) -> Result {
        // The client retries until it has a result, so no write has an unknown outcome.
        let mut config = ClientConfig::default();
        config.deadline = TIMEOUT;
        let mut options = ConnectOptions::from(config);
        if has_login {
            options = options.with_login(async || Ok::<_, String>(format!("writer.{}", fastrand::u32(..))));
        }
        if form == Form::Sharded {
            let client = connect_sharded::<Memory>(addresses, options).await?;
            self.write(async |command| Ok(client.write(command).await?)).await
        } else {
            let client = connect::<Memory>(addresses, options).await?;
            self.write(async |command| Ok(client.write(command).await?)).await
        }
    }

    async fn write(&self, send: impl AsyncFn(Command) -> Result<Value>) -> Result {
        while let Some((key, before)) = self.begin_increment() {
            let count = send(Command::Increment { key: key.to_owned() }).await?;
            self.ledger().incremented(key, before, count.as_u64().ok_or("the output is no count")?);
            tokio::time::sleep(PAUSE.mul_f32(2.0 * fastrand::f32())).await;
        }
        Ok(())
    }

    fn begin_increment(&self) -> Option<(&'static str, u64)> {
        let (key, mut ledger) = (random_key(), self.ledger());
        // Under the lock, no write can begin after the final check has counted them.
        (!self.stops_writing.load(Ordering::Relaxed)).then(|| {
            ledger.counter(key).sent += 1;
            (key, ledger.counter(key).seen)
        })
    }

    pub(crate) fn read(&self, node: &Operator, key: &str) -> Result {
        let before = self.ledger().counter(key).seen;
        let count = serde_json::from_value(node.query(&key.into())?)?;
        self.ledger().read(key, before, count);
        Ok(())
    }

    /// Reads server-sent events for a few seconds, and resumes after the id `last` as a browser does.
    fn follow(&self, address: &str, key: &str, last: &mut String) -> Result {
        let request = agent(Duration::from_secs(3)).get(format!("http://{address}/events/{key}"));
        let body = request.header("last-event-id", &*last).call()?.into_body();
        let mut event = Vec::new();
        for line in BufReader::new(body.into_reader()).lines() {
            let line = line?;
            if !line.is_empty() {
                event.push(line);
                continue;
            }
            let field = |name: &str| event.iter().find_map(|line| line.strip_prefix(name));
            match (field("event: "), field("data: ")) {
                (Some("behind"), _) => {
                    self.ledger().fail(format!("feed: {address} lacks the events after {last}"))
                }
                (None, Some(count)) => self.ledger().followed(key, count.parse()?),
                _ => {}
            }
            field("id: ").inspect(|id| *last = (*id).to_owned());
            event.clear();
        }
        Ok(())
    }
}

pub(crate) fn random_key() -> &'static str {
    KEYS[fastrand::usize(..KEYS.len())]
}
