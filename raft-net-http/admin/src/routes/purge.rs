//! `POST /raft/v1/purge`: removes the history from the files of every node.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{self, Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use actix_web::web;
use raft_actor::{GroupId, NodeId, internal::missing::Method, node::AnyNode, shards::MAP_GROUP};
use raft_actor_protocol::{ApiError, NodeStatus, changes::Purged, error::ErrorKind, status::Members};
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep};

use crate::{answer::Answer, rpc::Question, state::process::Process, target::Target};

/// How long another node may take. It copies its whole state.
const PURGE_TIMEOUT: Duration = Duration::from_secs(3600);

const CHECK_EVERY: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// How long a purge waits for groups that are starting, or being deleted.
const SETTLING_CHECKS_MAX: u32 = 5;

/// The deepest file is `groupN/raft/log/NAME`.
const DEPTH_MAX: u32 = 4;

const UNERASED: &str = "its snapshot storage lacks `SnapshotStorage::erase`, and may keep the remains of old \
                        snapshots; erase them with the tools of that storage";

/// One node works after the other, because each pauses.
pub(crate) async fn purge(mut target: Target) -> Answer<Purged> {
    let process = &target.shared.process;
    // Every node of a sharded cluster is a member of this group.
    target.group = process.is_sharded().then_some(MAP_GROUP).or(target.group);
    let (id, leader, members) = if process.groups().is_some() && target.group.is_none() {
        let nodes = target.shared.survey(None).await.overview().state.nodes.into_iter();
        // A silent node may run groups that no other node knows.
        let nodes = nodes.filter(|(_, it)| it.groups > 0 || it.error.is_some());
        let addresses = nodes.map(|(node, it)| (node, it.address)).collect();
        (process.id(), None, Members { addresses, ..Members::default() })
    } else {
        let NodeStatus { id, leader, members, .. } = target.member().await?;
        (id, leader, members)
    };
    if !members.addresses.contains_key(&id) {
        let problem = format!("node {id} is not a member, so nothing was purged; send the purge to a member");
        return Err(ApiError::new(ErrorKind::Conflict, problem).into());
    }
    let mut nodes = Vec::from_iter(members.addresses.keys().copied());
    nodes.sort_by_key(|node| Some(*node) == leader);
    let mut answer = Purged::default();
    for node in nodes {
        let outcome = match node == process.id() {
            true => purge_own(process).await,
            false => tokio::select! {
                outcome = target.ask(node, &members, Question::Purge, PURGE_TIMEOUT) => outcome,
                error = silence(&target, node, &members) => Err(error),
            },
        };
        match outcome {
            Ok(()) => answer.purged.push(node),
            Err(error) => drop(answer.failed.insert(node, error.message)),
        }
    }
    answer.purged.sort();
    let survey = target.shared.survey(None).await;
    let unerased = answer.purged.iter().filter(|node| survey.lacks(**node, Method::SnapshotErase));
    answer.warnings = unerased.map(|node| (*node, UNERASED.to_owned())).collect();
    Ok(web::Json(answer))
}

/// Returns once a node has stopped responding, so that the next ones need not wait for it.
async fn silence(target: &Target, node: NodeId, members: &Members) -> ApiError {
    let mut responded = Instant::now();
    loop {
        sleep(CHECK_EVERY).await;
        match target.ask::<IgnoredAny>(node, members, Question::ClientAddress, SILENCE_MAX).await {
            Ok(_) => responded = Instant::now(),
            Err(error) if responded.elapsed() >= SILENCE_MAX => return error,
            Err(_) => {}
        }
    }
}

/// Purges all groups of this process.
pub(crate) async fn purge_own(process: &Process) -> Result<(), ApiError> {
    // The groups can share a log, which handles one erasure at a time.
    let _turn = process.purging.lock().await;
    for _ in 0..SETTLING_CHECKS_MAX {
        if other_groups(process, &process.host.nodes()).await?.is_empty() {
            break;
        }
        sleep(CHECK_EVERY).await;
    }
    let nodes = process.host.nodes();
    let others: Vec<String> = other_groups(process, &nodes).await?;
    let failed = |group, reason: String| {
        let place = if process.groups().is_some() { format!("group {group}: ") } else { String::new() };
        ApiError::new(ErrorKind::Conflict, place + &reason)
    };
    for (group, node) in &nodes {
        node.purge_log().await.map_err(|reason| failed(*group, reason))?;
    }
    for (group, node) in &nodes {
        node.erase_purged().await.map_err(|reason| failed(*group, reason))?;
    }
    // The node can't delete such a replica itself: its group may count on its vote again at any moment.
    let left = BTreeSet::from_iter(others.into_iter().chain(other_groups(process, &nodes).await?));
    if left.is_empty() {
        return check_nothing_is_aside(process).await;
    }
    let problem = format!(
        "it has files of groups that it does not run; if the next purge says so too, and `raftctl shard \
         list` shows them only on other nodes, stop this one, and delete {} in its data directory",
        Vec::from_iter(left).join(", ")
    );
    Err(ApiError::new(ErrorKind::Conflict, problem))
}

/// Returns the directories of the groups that have files here, and are not among `nodes`.
async fn other_groups(
    process: &Process,
    nodes: &BTreeMap<GroupId, Arc<dyn AnyNode>>,
) -> Result<Vec<String>, ApiError> {
    let Some(groups) = process.groups() else { return Ok(Vec::new()) };
    let stored = groups.stored_groups().await.map_err(|reason| ApiError::new(ErrorKind::Conflict, reason))?;
    Ok(stored.iter().filter(|group| !nodes.contains_key(group)).map(|it| format!("group{it}")).collect())
}

/// A repair keeps the old files, because they can be the only copy of lost entries. So only an operator
/// deletes them.
async fn check_nothing_is_aside(process: &Process) -> Result<(), ApiError> {
    let Some(data) = process.resources.data().map(Path::to_owned) else { return Ok(()) };
    let problem = web::block(move || describe_leftover(&data)).await;
    let problem = problem.map_err(|error| ApiError::new(ErrorKind::Unavailable, error.to_string()))?;
    problem.map_or(Ok(()), |problem| Err(ApiError::new(ErrorKind::Conflict, problem)))
}

fn describe_leftover(data: &Path) -> Option<String> {
    if let Some(copy) = find(data, DEPTH_MAX, |name| name.starts_with("lost-")).first() {
        return Some(format!("it has a copy of a log with lost entries; delete {}", copy.display()));
    }
    let put_aside = find(data, DEPTH_MAX, |name| name.contains(".damaged-") || name.contains(".set-aside-"));
    if let Some(first) = [put_aside, set_aside_beside(data)].concat().first() {
        return Some(format!(
            "a repair has put files aside, such as {}; once the node votes again, delete each `*.damaged-*` \
             and `*.set-aside-*` of its data directory",
            first.display()
        ));
    }
    let is_download =
        |name: &str| name.starts_with(".restore-") && (name.ends_with(".backup") || name.ends_with(".part"));
    let download =
        fs::read_dir(data).ok()?.flatten().find(|it| is_download(&it.file_name().to_string_lossy()))?;
    Some(format!(
        "it has the downloaded backup {}; restart the node without the setting `restore` to delete it",
        download.path().display()
    ))
}

/// Returns the earlier data directories that `raft-storage set-aside` has renamed.
fn set_aside_beside(data: &Path) -> Vec<PathBuf> {
    let data = path::absolute(data).unwrap_or_default();
    let (Some(parent), Some(name)) = (data.parent(), data.file_name()) else { return Vec::new() };
    let prefix = format!("{}.set-aside-", name.display());
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    entries.filter(|it| it.file_name().to_string_lossy().starts_with(&prefix)).map(|it| it.path()).collect()
}

/// Follows symbolic links, because each of the node's directories can be one. It skips directories that it
/// can't read, such as `lost+found`, in which the node has no files either.
fn find(directory: &Path, depth: u32, is_wanted: fn(&str) -> bool) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_wanted(&name) {
            found.push(entry.path());
        } else if depth > 1 && !name.starts_with('.') {
            found.extend(find(&entry.path(), depth - 1, is_wanted));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_lost_entries_is_a_leftover() {
        let data = tempfile::tempdir().unwrap();
        fs::create_dir_all(data.path().join("raft/lost-7")).unwrap();
        assert!(describe_leftover(data.path()).unwrap().ends_with("raft/lost-7"));
    }

    #[test]
    fn a_downloaded_backup_is_a_leftover() {
        for (name, is_leftover) in
            [(".restore-0a1b2c3d.backup", true), (".restore-download.part", true), (".restore-notes", false)]
        {
            let data = tempfile::tempdir().unwrap();
            fs::write(data.path().join(name), "").unwrap();
            let problem = describe_leftover(data.path());
            assert_eq!(problem.map(|it| it.contains(name)), is_leftover.then_some(true), "{name}");
        }
    }
}
