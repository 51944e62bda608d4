//! Checks the settings and the data directory of a running node, as its next start would.

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use config::Value;
use parking_lot::Mutex;
use raft_actor::{
    internal::ProblemKind,
    types::{ClusterId, NodeId},
};

use super::{
    Settings, Sources,
    check::{check_data, check_trace},
    values::Origin,
};
use crate::common::next_start::{NextStart, Outlook};

/// How long a result stays valid, unless the file changes. A check visits every file of the node.
const VALID_FOR: Duration = Duration::from_secs(5);

const JOIN_IS_OFF: &str = "`join` is off, so nodes that lose their disks could form a second cluster. Once \
    the cluster is healthy, remove `join = false` for the next start.";

/// The origins by data directory. `Settings` can't carry one, because programs may name all its fields.
static ORIGINS: Mutex<BTreeMap<PathBuf, Arc<Origin>>> = Mutex::new(BTreeMap::new());

type Content = Option<HashMap<String, Value>>;

pub(super) fn remember(settings: &Settings, origin: Origin) {
    ORIGINS.lock().insert(settings.data.clone(), origin.into());
}

pub(super) struct Started {
    origin: Option<Arc<Origin>>,
    ids: (ClusterId, NodeId),
    data: PathBuf,
    /// A program with another storage can start although the check fails.
    uses_data: bool,
    is_witness: bool,
    lacks_join: bool,
    /// `None` until the first check.
    last: Mutex<Option<(Instant, Content, Outlook)>>,
}

impl Started {
    pub(super) fn with(settings: &Settings) -> Started {
        let origin = ORIGINS.lock().get(&settings.data).cloned();
        Started {
            ids: (settings.cluster_id, settings.node_id),
            data: settings.data.clone(),
            uses_data: check_data(&settings.data).is_ok(),
            lacks_join: lacks_join(settings, origin.as_ref().is_some_and(|it| it.is_join_auto)),
            origin,
            is_witness: settings.witness,
            last: Mutex::default(),
        }
    }

    fn check(&self, content: &Content) -> Outlook {
        let edited = self.origin.as_deref().filter(|origin| content.as_ref() != Some(&origin.content));
        let obstacle = self.uses_data.then(|| check_data(&self.data).err()).flatten();
        let mut outlook = Outlook { obstacles: Vec::from_iter(obstacle), notices: Vec::new() };
        // A program may delete a file that it generates at each start.
        let exists = || edited.and_then(|it| it.file.as_ref()?.try_exists().ok()) != Some(false);
        match edited.map_or(Ok(self.lacks_join), |origin| self.read_again(origin)) {
            Ok(false) => {}
            Ok(true) => outlook.notices.push(ProblemKind::JoinIsOff.with(JOIN_IS_OFF)),
            Err(problems) if content.is_none() && exists() => outlook.obstacles.extend(problems),
            // This is no alarm, because a rolling upgrade can install the file of the next build first.
            Err(problems) => {
                let problems = problems.join("; ");
                let message = format!("This build could not restart with its edited settings: {problems}.");
                outlook.notices.push(ProblemKind::SettingsAreInvalid.with(message));
            }
        }
        outlook
    }

    /// Returns whether the edited settings lack `join`. Only the program can check the values of its own
    /// settings. Shares and DNS can hang, so this omits them.
    fn read_again(&self, origin: &Origin) -> Result<bool, Vec<String>> {
        let mut values = sources(origin).read(&origin.definitions).map_err(|error| error.problems)?;
        values.origin = None;
        let next = Settings::read(&mut values);
        let (cluster, node) = self.ids;
        if next.data == self.data && (next.cluster_id, next.node_id) != self.ids {
            values.report(format!("the data belongs to node {node} of cluster {cluster}"));
        }
        if next.data == self.data && next.witness != self.is_witness {
            values.report("`witness` can't change while the node has data");
        }
        let addresses = next.peer_address.iter().chain([&next.address]);
        let checks =
            (addresses.filter(|it| it.parse::<SocketAddr>().is_ok()).map(|it| next.check_exposure(it)))
                .chain([next.check_proxies()])
                .chain(next.trace.as_deref().map(check_trace))
                .chain((next.data != self.data).then(|| check_data(&next.data)));
        let failed = Vec::from_iter(checks.filter_map(Result::err));
        // After another problem, the settings contain placeholders.
        if values.problems.is_empty() {
            values.problems = failed;
        }
        if values.problems.is_empty() {
            Ok(lacks_join(&next, values.is_join_auto))
        } else {
            Err(values.problems)
        }
    }
}

impl NextStart for Started {
    fn outlook(&self) -> Outlook {
        let content = self.origin.as_ref().and_then(|origin| sources(origin).read_file().ok());
        let mut last = self.last.lock();
        last.take_if(|(at, checked, _)| at.elapsed() >= VALID_FOR || *checked != content);
        last.get_or_insert_with(|| (Instant::now(), content.clone(), self.check(&content))).2.clone()
    }
}

/// Omits the settings, which can contain secrets.
impl std::fmt::Debug for Started {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Started").finish_non_exhaustive()
    }
}

fn sources(Origin { file, environment, flags, .. }: &Origin) -> Sources {
    Sources { file: file.clone(), environment: environment.clone(), flags: flags.clone() }
}

fn lacks_join(settings: &Settings, is_auto: bool) -> bool {
    settings.raft.self_repair && !settings.join && !is_auto && !settings.is_trial()
}
