//! Checks the settings and the data directory of a running node, as its next start would.

use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use config::Value;
use raft_actor::{
    internal::ProblemKind,
    types::{ClusterId, NodeId},
};

use super::{Settings, Sources, check::check_data, values::Origin};
use crate::common::next_start::{NextStart, Outlook};

/// How long a result stays valid, unless the file changes. A check visits every file of the node.
const VALID_FOR: Duration = Duration::from_secs(5);

const JOIN_IS_OFF: &str = "`join` is off, so nodes that lose their disks could form a second cluster. Once \
    the cluster is healthy, set `join = true` for the next start.";

/// The origins by data directory. `Settings` can't carry one, because programs may name all its fields.
static ORIGINS: Mutex<BTreeMap<PathBuf, Arc<Origin>>> = Mutex::new(BTreeMap::new());

type Content = Option<HashMap<String, Value>>;

pub(super) fn remember(settings: &Settings, origin: Origin) {
    ORIGINS.lock().unwrap_or_else(PoisonError::into_inner).insert(settings.data.clone(), origin.into());
}

pub(super) struct Started {
    origin: Option<Arc<Origin>>,
    ids: (ClusterId, NodeId),
    data: PathBuf,
    /// A program with another storage can start although the check fails.
    uses_data: bool,
    lacks_join: bool,
    /// `None` until the first check.
    last: Mutex<Option<(Instant, Content, Outlook)>>,
}

impl Started {
    pub(super) fn with(settings: &Settings) -> Started {
        Started {
            origin: ORIGINS.lock().unwrap_or_else(PoisonError::into_inner).get(&settings.data).cloned(),
            ids: (settings.cluster_id, settings.node_id),
            data: settings.data.clone(),
            uses_data: check_data(&settings.data).is_ok(),
            lacks_join: lacks_join(settings),
            last: Mutex::default(),
        }
    }

    fn check(&self, content: &Content) -> Outlook {
        let edited = self.origin.as_deref().filter(|origin| content.as_ref() != Some(&origin.content));
        let next = edited.map(|origin| self.read_again(origin));
        let mut notices = Vec::new();
        if next.as_ref().and_then(|it| it.as_ref().ok()).map_or(self.lacks_join, lacks_join) {
            notices.push((ProblemKind::JoinIsOff, JOIN_IS_OFF.to_owned()));
        }
        // This is no alarm, because a rolling upgrade can install the file of the next build first.
        if let Some(Err(problems)) = next {
            let problems = problems.join("; ");
            let message = format!("This build could not restart with its edited settings: {problems}.");
            notices.push((ProblemKind::SettingsAreInvalid, message));
        }
        let obstacle = self.uses_data.then(|| check_data(&self.data).err()).flatten();
        Outlook { obstacles: Vec::from_iter(obstacle), notices }
    }

    /// Only the program can check the values of its own settings.
    fn read_again(&self, origin: &Origin) -> Result<Settings, Vec<String>> {
        let mut values = sources(origin).read(&origin.definitions).map_err(|error| error.problems)?;
        values.origin = None;
        let next = Settings::read(&mut values);
        let (cluster, node) = self.ids;
        if next.data == self.data && (next.cluster_id, next.node_id) != self.ids {
            values.report(format!("the data belongs to node {node} of cluster {cluster}"));
        }
        if values.problems.is_empty() { Ok(next) } else { Err(values.problems) }
    }
}

impl NextStart for Started {
    fn outlook(&self) -> Outlook {
        let content = self.origin.as_ref().and_then(|origin| sources(origin).read_file().ok());
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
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

fn lacks_join(settings: &Settings) -> bool {
    let is_trial = settings.raft.drill || std::env::var_os("RAFT_DEVELOPMENT").is_some();
    settings.raft.self_repair && !settings.join && !is_trial
}
