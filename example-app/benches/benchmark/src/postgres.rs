//! PostgreSQL with default settings: a primary, whose commits wait for one of its two standbys.

use std::{
    fs::{self, Permissions},
    os::unix::{
        fs::{MetadataExt, PermissionsExt},
        process::CommandExt,
    },
    process::Command,
    thread,
    time::Duration,
};

use raft_harness::Processes;
use raft_service::tokio;
use tokio_postgres::{Client, NoTls, Statement};

use crate::Result;

/// The default of `max_connections` is 100.
pub const SESSIONS_MAX: u32 = 64;

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

pub struct Postgres(Processes);

impl Postgres {
    pub async fn start() -> Result<Postgres> {
        let mut cluster = Postgres(Processes::new(3));
        fs::set_permissions(cluster.0.path(""), Permissions::from_mode(0o777))?;
        let options = ["--auth=trust", "--username=benchmark", "--no-locale"];
        run(cluster.tool("initdb")?.args(options).arg(cluster.0.data(1)))?;
        cluster.serve(1)?;
        for node in [2, 3] {
            let mut copy = cluster.tool("pg_basebackup")?;
            copy.args(["--write-recovery-conf", "--checkpoint=fast", "--dbname", &cluster.url(1)]);
            run(copy.arg("--pgdata").arg(cluster.0.data(node)))?;
            cluster.serve(node)?;
        }
        let table = "CREATE TABLE map (key text PRIMARY KEY, value text)";
        cluster.connect().await?.execute(table, &[]).await?;
        Ok(cluster)
    }

    fn tool(&self, name: &str) -> Result<Command> {
        let directory = run(Command::new("pg_config").arg("--bindir"))?;
        let mut command = Command::new(format!("{}/{name}", directory.trim()));
        if fs::metadata(self.0.path(""))?.uid() == 0 {
            command.uid(NOBODY).gid(NOBODY);
        }
        command.current_dir(self.0.path("")).env("HOME", self.0.path(""));
        Ok(command)
    }

    fn url(&self, node: usize) -> String {
        format!("postgresql://benchmark@{}/postgres", self.0.address(node))
    }

    pub fn primary_url(&self) -> String {
        self.url(1)
    }

    fn serve(&mut self, node: usize) -> Result {
        let (address, mut server) = (self.0.address(node), self.tool("postgres")?);
        let (host, port) = address.split_once(':').ok_or("the address has no port")?;
        server.args(["-h", host, "-p", port, "-k", "", "-c", "synchronous_standby_names=ANY 1 (*)"]);
        server.arg("-D").arg(self.0.data(node));
        self.0.spawn(node, server)?;
        for _ in 0..600 {
            if run(self.tool("pg_isready")?.args(["--dbname", &self.url(node)])).is_ok() {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(50));
        }
        Err(format!("PostgreSQL has not started:\n{}", self.0.logs()).into())
    }

    async fn connect(&self) -> Result<Client> {
        let (client, connection) = tokio_postgres::connect(&self.url(1), NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    pub async fn sessions(&self) -> Result<Vec<Session>> {
        let mut sessions = Vec::new();
        for _ in 0..SESSIONS_MAX {
            let client = self.connect().await?;
            let put = "INSERT INTO map VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET value = $2";
            let get = client.prepare("SELECT value FROM map WHERE key = $1").await?;
            sessions.push(Session { put: client.prepare(put).await?, get, client });
        }
        Ok(sessions)
    }

    /// Updates the statistics of the planner. Autovacuum does this at most once per minute.
    pub async fn analyze(&self) -> Result {
        Ok(self.connect().await?.batch_execute("ANALYZE").await?)
    }

    /// Fails unless both standbys have taken part in the commits.
    pub async fn check_standbys(&self) -> Result {
        let query = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
        match self.connect().await?.query_one(query, &[]).await?.get::<_, i64>(0) {
            2 => Ok(()),
            count => Err(format!("PostgreSQL has {count} synchronous standbys instead of 2").into()),
        }
    }
}

/// A killed server would leave its shared memory behind.
impl Drop for Postgres {
    fn drop(&mut self) {
        for node in self.0.nodes() {
            if self.0.running(node).is_some() {
                self.0.signal(node, "INT");
            }
        }
    }
}

pub struct Session {
    client: Client,
    put: Statement,
    get: Statement,
}

impl Session {
    pub async fn put(&self, key: &str, value: &str) -> Result {
        Ok(self.client.execute(&self.put, &[&key, &value]).await.map(drop)?)
    }

    pub async fn get(&self, key: &str) -> Result {
        Ok(self.client.query_opt(&self.get, &[&key]).await.map(drop)?)
    }
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout)?),
        false => Err(format!("{command:?} has failed: {}", String::from_utf8_lossy(&output.stderr)).into()),
    }
}
