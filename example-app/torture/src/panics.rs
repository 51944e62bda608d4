//! Sends commands on which `apply` panics, and then upgrades the nodes to a build that applies them.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use raft_service::{ClientConfig, connect, connect_sharded, raft_actor::ClientError};
use serde_json::{Value, json};
use tokio::runtime;

use crate::{
    Result,
    app::{Command, DATA_GROUPS, Form, Memory, PLANTED_BUG},
    cluster::{NODES, VOTERS},
    load::KEYS,
    torture::{TIMEOUT, Torture},
};

struct Keyed {
    key: String,
    command: Value,
}

impl Torture {
    pub(crate) fn panic_and_upgrade(&mut self) -> Result {
        let mut failed: Vec<Keyed> = Vec::new();
        if self.cluster.form == Form::Stored {
            failed = KEYS[..3].iter().map(|key| self.fail_requests(key)).collect::<Result<_>>()?;
        } else {
            self.skip_commands()?;
        }
        let health = self.cluster.health(1)?;
        if !health.problems.iter().any(|it| it.name == "apply_failed" && it.message.contains(PLANTED_BUG)) {
            return Err(format!("health: no alarm names the panic: {health:?}").into());
        }
        self.compare_replicas()?;
        self.cluster.build += 1;
        for node in 1..=NODES {
            self.stop(node, "TERM")?;
            self.cluster.start(node)?;
            self.wait("health: an upgrade", |it| it.is_writable())?;
        }
        failed.iter().try_for_each(|write| self.expect_failure(write))?;
        self.compare_replicas()
    }

    /// In a store, a panic fails one request. Only its key or session remembers that.
    fn fail_requests(&mut self, key: &str) -> Result<Keyed> {
        let panics = |it: &Torture| it.logs().matches("a command panicked").count();
        let poison = Command::Poison { key: key.to_owned(), build: self.cluster.build };
        for _ in 0..2 {
            let before: usize = panics(self);
            self.expect_refusal(&poison)?;
            if panics(self) == before {
                return Err("panics: the write of a new session has not run".into());
            }
            self.await_writes()?;
        }
        let write = Keyed { key: fastrand::u128(..).to_string(), command: json!(poison) };
        self.expect_failure(&write)?;
        let before: usize = panics(self);
        self.expect_failure(&write)?;
        if panics(self) > before {
            return Err("panics: a retry with the same key has caused another one".into());
        }
        Ok(write)
    }

    fn expect_failure(&mut self, Keyed { key, command }: &Keyed) -> Result {
        let output: Option<Value> = self.wait("panics: the failure of a write with a key", |it| match it
            .post_once(1, "write", &[("idempotency-key", key.clone())], command)
        {
            Err(error) if error.to_string().contains("application_failed") => Ok(None),
            result => result.map(Some),
        })?;
        output.map_or(Ok(()), |it| Err(format!("panics: a write with a key has returned {it}").into()))
    }

    /// In memory, the cluster skips a command that panics, and refuses identical ones.
    fn skip_commands(&mut self) -> Result {
        let before = self.panics_by_group();
        let mut allowed = 0;
        for key in &KEYS[..3] {
            let began = Instant::now();
            let poison = Command::Poison { key: (*key).to_owned(), build: self.cluster.build };
            self.expect_refusal(&poison)?;
            self.await_writes()?;
            self.wait("panics: the recovery", |it| it.is_writable())?;
            self.expect_refusal(&poison)?;
            // A group refuses an identical command for only a minute, and a slow recovery can take longer.
            let elapsed = began.elapsed();
            allowed += if elapsed < Duration::from_secs(60) { 1 } else { 2 };
            // A shard may have moved meanwhile, and its new group knows nothing of the command.
            let after = self.panics_by_group();
            if after.iter().zip(&before).any(|(after, before)| *after > before + allowed) {
                return Err(format!("panics: a repeat within {elapsed:?} has caused another one").into());
            }
            self.pause(Duration::from_secs(10))?;
        }
        if self.panics_by_group() == before {
            return Err("panics: no node has logged one".into());
        }
        Ok(())
    }

    /// Counts each failed entry once. Only a leader panics, but its successor can do so again.
    fn panics_by_group(&self) -> Vec<usize> {
        let log = self.logs();
        let count = |span: &str| {
            let panics = log.lines().filter_map(|it| it.split_once("cannot apply the command at index "));
            let in_group = panics.filter(|(head, _)| head.contains(span));
            BTreeSet::from_iter(in_group.map(|(_, rest)| rest.split(' ').next())).len()
        };
        match self.cluster.form {
            Form::Sharded => (1..=DATA_GROUPS).map(|group| count(&format!("{{id={group}}}"))).collect(),
            _ => vec![count("")],
        }
    }

    /// Checks that the cluster can lose a node, whatever its alarms are.
    fn is_writable(&self) -> Result {
        (1..=NODES).try_for_each(|node| match self.cluster.health(node)? {
            health if health.failures_tolerated >= Some(VOTERS / 2) => Ok(()),
            health => Err(format!("node {node} reports {health:?}").into()),
        })
    }

    fn expect_refusal(&self, poison: &Command) -> Result {
        let (addresses, mut config) = (self.cluster.processes.addresses(), ClientConfig::default());
        config.deadline = TIMEOUT;
        let write = async {
            Result::<_>::Ok(match self.cluster.form {
                Form::Sharded => {
                    connect_sharded::<Memory>(addresses, config).await?.write(poison.clone()).await
                }
                _ => connect::<Memory>(addresses, config).await?.write(poison.clone()).await,
            })
        };
        match runtime::Builder::new_current_thread().enable_all().build()?.block_on(write)? {
            Err(ClientError::Refused(error)) if error.to_string().contains("no attempt") => Ok(()),
            other => Err(format!("panics: the client has no final refusal, but {other:?}").into()),
        }
    }
}
