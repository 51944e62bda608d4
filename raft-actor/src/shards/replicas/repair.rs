//! Repairs the files of a replica that has failed to start, once a current leader of its group has responded.

use std::sync::Arc;

use crate::{
    environment::{
        runtime::on_worker,
        storage::{GroupStorage, StorageError},
    },
    model::{error::StartError, status::missing::Method, types::GroupId},
    node::{Responses, Survey, groups::Groups},
    shards::MAP_GROUP,
};

/// Returns the problem that it has repaired. `error` is that of the start.
pub(crate) async fn repair(
    groups: &Groups,
    storage: Arc<dyn GroupStorage>,
    survey: Survey,
    group: GroupId,
    error: StartError,
) -> Result<String, StartError> {
    let (files, problem) = (storage.clone(), format!("a file of group {group} is damaged or missing"));
    let damage = on_worker(groups.runtime(), "storage", move || files.damage(group)).await;
    let damage = damage.and_then(|it| groups.missing().or_default(Method::Damage, it));
    let damage = damage.ok_or_else(|| match error {
        // A missing volume or a wrong permission can hit all nodes, and can end while they run.
        StartError::Storage(error @ (StorageError::Refused(_) | StorageError::Io { .. })) => {
            StorageError::Waiting(error.to_string()).into()
        }
        error => error,
    })?;
    let survey = survey.with_members(damage.addresses);
    // A data group tries again soon, and must not delay the start of the others.
    let is_done =
        |it: &Responses| group != MAP_GROUP || it.confirm_group(group, &damage.incarnations, "").is_ok();
    survey.ask_until(is_done).await.confirm_group(group, &damage.incarnations, &problem)?;
    let now = survey.unix_time();
    if let Some(Err(error)) = on_worker(groups.runtime(), "storage", move || storage.repair(group, now)).await
    {
        return Err(StorageError::Waiting(format!("{problem}: {error}")).into());
    }
    tracing::warn!(%group, "self-repair: repaired the files, because {problem}");
    Ok(problem)
}
