//! The settings of a node: its id, its addresses, its data directory, the members, and all limits. They come
//! from a file, environment variables and command-line options. Environment variables override the file, and
//! options override both. An empty value counts as not set.
//!
//! The table [`DEFINITIONS`] defines the settings that every program has. The options, the environment
//! variables and the reference file are derived from it. A program can add [`Definition`]s of its own with
//! [`Settings::of_this_process_with_own`]. If it has its own command line, it reads the [`Sources`] itself:
//!
//! ```
//! use raft_net_http::settings::{self, Definition, Settings, SettingsError, Sources};
//!
//! struct QueueSettings {
//!     node: Settings,
//!     jobs_max: u64,
//! }
//!
//! fn read(sources: &Sources) -> Result<QueueSettings, SettingsError> {
//!     let own = [Definition::new("jobs_max", "1000", "Maximum number of waiting jobs.")];
//!     let mut values = sources.read(&[settings::DEFINITIONS, &own].concat())?;
//!     let settings = QueueSettings {
//!         node: Settings::read(&mut values),
//!         jobs_max: values.number("jobs_max", 1),
//!     };
//!     // If there are several problems, the error lists them all.
//!     values.finish().map(|()| settings)
//! }
//! # let environment = [("RAFT_NODE_ID", "1"), ("RAFT_DATA", "data"), ("RAFT_MEMBERS", "1=127.0.0.1:7001")];
//! # let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
//! # let settings = read(&Sources { environment, ..Sources::default() }).unwrap();
//! # assert_eq!((settings.node.node_id.0, settings.jobs_max), (1, 1000));
//! ```

mod backups;
mod check;
mod definition;
mod drill;
mod file;
mod next_start;
mod peers;
mod ports;
mod process;
pub(crate) mod removed;
mod secrets;
mod sources;
mod spelling;
mod table;
mod trace_file;
mod values;

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_actor::{
    backup::BackupReader,
    config::Config,
    groups::Groups,
    node::{NodeBuilder, Survey},
    runtime::Runtime,
    shards::{Sharded, ShardedNodeBuilder},
    state_machine::BatchStateMachine,
    types::{ClusterId, GroupId, NodeId},
};
use raft_actor_protocol::Address;

pub use self::{
    definition::Definition,
    sources::{Sources, command_with_settings, reference},
    table::DEFINITIONS,
    values::{SettingsError, Values},
};
use crate::{
    FrameLimits, HttpTransport, RequestGuard, Tls, Tokens,
    backups::{fetch::as_url, init::InitSettings},
    peer::{
        beside_http::BesideHttp,
        http_addresses::{HttpAddresses, HttpSettings},
        join::Join,
    },
    run::Listen,
};

/// The settings that every program has. [`DEFINITIONS`] describes each of them.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The id of this node.
    pub node_id: NodeId,
    /// The data directory of the node.
    pub data: PathBuf,
    /// The address for clients, as host:port.
    pub address: String,
    /// The address for peers, if it differs from `address`.
    pub peer_address: Option<String>,
    /// Whether an empty node waits for `raftctl init`, or until it is added to an existing cluster.
    pub join: bool,
    /// The backup from which the node starts a new cluster, if there is one: a file or a URL.
    pub restore: Option<PathBuf>,
    /// The initial members of the cluster, with their addresses for peers.
    pub members: BTreeMap<NodeId, String>,
    /// Whether this node is a witness. If so, start it with [`Node::witness`](raft_actor::Node::witness).
    pub witness: bool,
    /// The initial members that are witnesses.
    pub witnesses: BTreeSet<NodeId>,
    /// Election priorities of initial members. The default is 1.
    pub priorities: BTreeMap<NodeId, u8>,
    /// The client addresses of members whose address for peers is different.
    pub client_addresses: BTreeMap<NodeId, String>,
    /// The certificates of this node, if it has any.
    pub tls: Option<Tls>,
    /// The tokens of callers without a certificate, if there are any.
    pub tokens: Option<Tokens>,
    /// Whether no proxy forwards `/raft/`, so that callers on this machine need no credentials.
    pub trust_loopback: bool,
    /// Whether other machines may connect without TLS.
    pub insecure: bool,
    /// The number of threads for HTTP requests.
    pub http_workers: usize,
    /// The maximum size of a request body, in bytes.
    pub body_bytes_max: usize,
    /// The trace file, if there is one.
    pub trace: Option<PathBuf>,
    /// The configuration of the Raft node.
    pub raft: Config,
}

impl Settings {
    /// Reads the settings of this process, for programs without settings or commands of their own. Prints the
    /// help text if the command line asks for it. If there are problems, prints them all, and exits. It also
    /// exits if [`Settings::check_peers`] fails.
    ///
    /// With the option `--check-config`, it also runs [`Settings::check`], prints the result, and exits.
    /// With `--version`, it prints the version of the framework, and exits. To print a version of your own,
    /// handle that option before this call.
    pub fn of_this_process() -> Settings {
        Settings::of_this_process_with(Settings::check)
    }

    /// Does the same as [`Settings::of_this_process`], but `--check-config` runs `check`.
    pub fn of_this_process_with(check: impl FnOnce(&Settings) -> Result<(), SettingsError>) -> Settings {
        process::read(&[], Box::new(|_| {}), Box::new(check))
    }

    /// Does the same as [`Settings::of_this_process_with`], and also reads the program's `own` settings from
    /// the same sources. `read` converts their values. `--help` and `--check-config` cover both kinds.
    ///
    /// # Panics
    ///
    /// `read` omits one of the settings, or the framework already has a setting or an option with its name.
    pub fn of_this_process_with_own<T>(
        own: &[Definition],
        read: impl FnOnce(&mut Values) -> T,
        check: impl FnOnce(&Settings) -> Result<(), SettingsError>,
    ) -> (Settings, T) {
        let mut result: Option<T> = None;
        let settings = process::read(own, Box::new(|values| result = Some(read(values))), Box::new(check));
        (settings, result.expect("the process exits unless the values were read"))
    }

    /// Converts the values of all [`DEFINITIONS`]. The settings are valid only if [`Values::finish`] returns
    /// no error.
    pub fn read(values: &mut Values) -> Settings {
        let mut settings = table::read_node(values);
        settings.raft = raft(values);
        settings.read_drill(values);
        settings.join &= !(values.is_join_auto && settings.is_trial());
        let Settings { node_id, members, join, .. } = &settings;
        if !join && !members.is_empty() && node_id.0 > 0 && !members.contains_key(node_id) {
            values.report(format!("members: this node ({node_id}) is missing"));
        }
        settings.check_roles(values);
        settings.load_public_certificate(values);
        if settings.peer_address.as_deref().is_some_and(|peers| ports::collide(&settings.address, peers)) {
            values.report(
                "peer_address: `address` already uses this port; choose another one, or remove the setting",
            );
        }
        if let Some(origin) = values.origin.take() {
            next_start::remember(&settings, values::Origin { is_join_auto: values.is_join_auto, ..origin });
        }
        settings
    }

    /// Returns whether the cluster only serves to try something, so that it can create itself.
    fn is_trial(&self) -> bool {
        self.raft.drill || is_development()
    }

    fn load_public_certificate(&self, values: &mut Values) {
        let Some(directory) = &self.raft.public_certs else { return };
        match self.tls.as_ref().map(|tls| tls.load_public(directory)) {
            Some(Ok(())) => {}
            Some(Err(error)) => values.report(format!("public_certs: {error}")),
            None => values.report("public_certs needs valid `certs`, because the peers use the same server"),
        }
    }

    /// Checks that all witnesses and all nodes with a priority are initial members.
    fn check_roles(&self, values: &mut Values) {
        let Settings { node_id, members, witnesses, priorities, .. } = self;
        if !members.is_empty() && self.witness != witnesses.contains(node_id) && !self.join {
            values.report(format!(
                "witness must be true exactly if `witnesses` contains this node ({node_id})"
            ));
        }
        let witnesses = witnesses.iter().map(|node| ("witnesses", node));
        for (setting, node) in witnesses.chain(priorities.keys().map(|node| ("priorities", node))) {
            if !members.is_empty() && !members.contains_key(node) {
                values.report(format!("{setting}: node {node} is not one of the members"));
            }
        }
    }

    /// Passes the settings to the builder of the node: the members, the configuration, the transport, and the
    /// trace. The storage is missing, because it depends on the program.
    ///
    /// A builder from [`Groups::node`] keeps its members and its shared connections. Each group has its own
    /// files: group 7 restores `<restore>.7`, and writes its trace to `<trace>.7`.
    ///
    /// # Errors
    ///
    /// The trace file can't be written, `backup_to` is invalid, or the URL in `restore` can't be downloaded.
    /// This method blocks during the download.
    pub fn configure<S: BatchStateMachine>(
        &self,
        mut builder: NodeBuilder<S>,
    ) -> Result<NodeBuilder<S>, Box<dyn Error>> {
        if builder.id_in_groups().is_none() {
            builder = builder.members(self.addresses()).transport(self.transport());
        }
        self.configure_in_host(builder)
    }

    /// Does the same as [`Settings::configure`], but keeps the members and the transport. This and
    /// `addresses` are public only for `raft-service`.
    #[doc(hidden)]
    pub fn configure_in_host<S: BatchStateMachine>(
        &self,
        mut builder: NodeBuilder<S>,
    ) -> Result<NodeBuilder<S>, Box<dyn Error>> {
        crate::run::catch_sighup();
        self.record_drill()?;
        let group = builder.id_in_groups();
        let own_file = |file: &PathBuf| match group {
            Some(group) => file.with_added_extension(group.to_string()),
            None => file.clone(),
        };
        if self.join {
            builder = builder.join();
        }
        if let Some(file) = self.prepare_backups(group, false)? {
            builder = builder.restore(file);
        }
        if let Some(file) = self.trace.as_ref().map(own_file) {
            let trace = trace_file::open(&file);
            builder = builder.observer(trace.map_err(|error| {
                format!(
                    "cannot write the trace to {}: {error}; use another file, or no trace",
                    file.display()
                )
            })?);
        }
        Ok(builder
            .witnesses(self.witnesses.clone())
            .priorities(self.priorities.clone())
            .config(self.raft.clone()))
    }

    /// Returns the addresses in `members`. A node that has joined need not be listed there. It then tells its
    /// peers where it listens, unless that is a wildcard address or port 0.
    #[doc(hidden)]
    pub fn addresses(&self) -> BTreeMap<NodeId, String> {
        let mut addresses: BTreeMap<NodeId, String> = self.members.clone();
        let own: &String = self.peer_address.as_ref().unwrap_or(&self.address);
        if let (true, Ok(own)) = (self.join, Address::parse(own).and_then(Address::for_member)) {
            addresses.entry(self.node_id).or_insert_with(|| own.to_string());
        }
        addresses
    }

    /// Passes the settings to the builder of a sharded node.
    ///
    /// # Errors
    ///
    /// A sharded node does not support one of the settings. [`Settings::configure`] names the other errors.
    pub fn configure_sharded<S: Sharded>(
        &self,
        mut builder: ShardedNodeBuilder<S>,
    ) -> Result<ShardedNodeBuilder<S>, Box<dyn Error>> {
        self.record_drill()?;
        if let Some(file) = self.prepare_backups(None, true)? {
            builder = builder.restore(file);
        }
        match self.unsupported_by_shards().into_iter().next() {
            Some(problem) => Err(problem.into()),
            None => Ok(builder.joins(self.join).config(self.raft.clone())),
        }
    }

    /// Checks `backup_to`, and returns the file to restore. `group` is set in a program with several groups.
    fn prepare_backups(
        &self,
        group: Option<GroupId>,
        is_sharded: bool,
    ) -> Result<Option<PathBuf>, Box<dyn Error>> {
        let backup_to = self.check_backup_to().map_err(|problem| format!("backup_to: {problem}"))?;
        let mut restore: Option<PathBuf> = self.restore.clone();
        if let Some(group) = group {
            if backup_to.is_some() {
                return Err("backup_to: scheduled backups need one Raft group or a sharded cluster".into());
            }
            if restore.as_deref().and_then(as_url).is_some() {
                return Err("restore: a URL needs one Raft group or a sharded cluster; use files".into());
            }
            restore = restore.map(|file| file.with_added_extension(group.to_string()));
        }
        let has_data: bool = restore.is_some() && check::has_snapshot(&self.data);
        Ok(self
            .fetch_restore(restore, has_data, is_sharded)?
            .inspect(|file| self.warn_about_cluster_id(file)))
    }

    fn warn_about_cluster_id(&self, backup: &Path) {
        if BackupReader::open(backup).is_ok_and(|backup| backup.header().cluster_id == self.cluster_id) {
            tracing::warn!(
                cluster_id = self.cluster_id.0,
                "the backup in `restore` has this node's `cluster_id`, so old clients can't tell that a \
                 restore has lost writes; restore with a new id, unless no old client will connect"
            );
        }
    }

    /// Prepares several Raft groups, which run on the threads of `runtime`. Pass the builder of each group to
    /// [`Settings::configure`].
    pub fn groups(&self, runtime: impl Runtime) -> Groups {
        self.groups_with(self.transport(), runtime)
    }

    /// Does the same as [`Settings::groups`] with another transport.
    pub fn groups_with(
        &self,
        transport: impl raft_actor::transport::Transport,
        runtime: impl Runtime,
    ) -> Groups {
        crate::run::catch_sighup();
        Groups::new(self.node_id, self.addresses(), transport, runtime)
    }

    /// Returns the transport that [`Settings::configure`] and [`Settings::groups`] use.
    pub fn transport(&self) -> HttpTransport {
        let mut transport = HttpTransport::new(self.cluster_id, self.node_id);
        if let Some(bytes) = FrameLimits::bytes_beyond_default(&self.raft) {
            transport = transport.with_limits(FrameLimits::default().with_frame_bytes_max(bytes));
        }
        match &self.tls {
            Some(tls) => transport.with_tls(tls.clone()),
            None => transport,
        }
    }

    /// Lets the repairs of a node work, whether or not its `own` transport carries evidence. This is public
    /// only for `raft-service`.
    #[doc(hidden)]
    pub fn beside_http(
        &self,
        own: Arc<dyn raft_actor::transport::Transport>,
        found: HttpAddresses,
    ) -> BesideHttp {
        BesideHttp { own, http: self.transport(), settings: self.http_settings(), found }
    }

    fn http_settings(&self) -> HttpSettings {
        let client_addresses = self.client_addresses.clone().into_iter();
        HttpSettings {
            node: self.node_id,
            listens_on: self.peer_address.as_ref().unwrap_or(&self.address).clone(),
            members: self.members.clone(),
            client_addresses: client_addresses.filter(|_| self.peer_address.is_none()).collect(),
        }
    }

    /// Returns the survey of `members` that `SelfRepair` of `raft-storage-file` needs. Only nodes with the
    /// admin routes respond to it.
    pub fn survey(&self, runtime: impl Runtime) -> Survey {
        Survey::new(self.node_id, self.members.clone(), self.transport(), runtime, &self.raft)
    }

    /// Returns a guard that accepts requests to all addresses in the settings, and the tokens. So web pages
    /// of other sites can't use the node.
    pub fn guard(&self) -> RequestGuard {
        let names = self.members.values().chain(self.client_addresses.values()).chain([&self.address]);
        let guard = RequestGuard::new(names.chain(&self.peer_address), "client_addresses");
        match &self.tokens {
            Some(tokens) => guard.with_tokens(tokens.clone()),
            None => guard,
        }
    }

    /// Returns the guard for routes that control the cluster. Without TLS and tokens, they answer only
    /// requests from this machine, unless `insecure` is set.
    pub fn admin_guard(&self) -> RequestGuard {
        if self.insecure { self.guard() } else { RequestGuard::local() }
    }

    /// Returns the addresses, and who may use them.
    fn addresses_to_listen_on(&self) -> Listen {
        let mut listen = Listen::on(&self.address).with_guard(self.guard());
        if self.trust_loopback || self.is_trial() {
            listen = listen.trust_loopback();
        }
        listen = self.tls.iter().cloned().fold(listen, Listen::with_tls);
        listen = self.peer_address.iter().fold(listen, Listen::with_peer_address);
        if self.insecure { listen.insecure() } else { listen }
    }
}

impl From<&Settings> for Listen {
    fn from(settings: &Settings) -> Listen {
        let mut listen = settings
            .addresses_to_listen_on()
            .with_data_directory(&settings.data)
            .with_workers(settings.http_workers)
            .with_body_bytes_max(settings.body_bytes_max)
            .with_config(&settings.raft);
        listen.next_start = Some(Arc::new(next_start::Started::with(settings)));
        listen.restores = settings.restore.is_some() && !settings.join && !settings.raft.drill;
        listen.http = Some(settings.http_settings());
        listen.drill_alarm = settings.drill_alarm();
        listen.init = Some(InitSettings {
            members: settings.initial_members().map_err(|error| error.to_string()),
            join: settings.join,
            witness: settings.witness,
            has_restore: settings.restore.is_some(),
            // A witness may lack the credentials.
            backup_to: settings.raft.backup_to.clone().filter(|_| !settings.witness),
            has_archive: settings.raft.log_archive,
            data: settings.data.clone(),
        });
        let mut members: BTreeMap<NodeId, String> = settings.addresses();
        let address: Option<String> = members.remove(&settings.node_id);
        listen.join =
            (!members.is_empty()).then_some(Join { address, members, is_witness: settings.witness });
        listen
    }
}

/// Returns whether `raftctl dev` has started this process.
fn is_development() -> bool {
    raft_actor_protocol::is_variable_on("RAFT_DEVELOPMENT")
}

fn raft(values: &mut Values) -> Config {
    let before = values.problems.len();
    let raft = table::read_config(values);
    if values.problems.len() == before && raft.idle_timeout.is_zero() {
        values.report("idle_timeout_ms must be more than zero");
    }
    // If a number could not be read, `validate` would only report the same problem again.
    if values.problems.len() == before
        && let Err(error) = raft.validate()
    {
        values.problems.extend(error.problems);
    }
    raft
}
