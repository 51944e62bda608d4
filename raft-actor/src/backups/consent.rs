//! Decides whether `init` may create a cluster beside the histories in `backup_to`.
//!
//! Only the end of the history with the latest dates needs no consent. The consent names a backup that the
//! next cluster soon outdates, so it is harmless in a script.

use serde::{Deserialize, Serialize};

use super::{
    lineage::Lineage,
    overview::{Overview, Reach, Summary},
    refusal::quoted,
};
use crate::{
    model::{
        entry::SnapshotMeta,
        types::{ClusterId, NodeId},
    },
    node::creation::has_begun_with,
};

/// The backup that an operator wants to restore.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Chosen {
    /// The cluster that has saved it.
    pub cluster: ClusterId,
    /// What it contains.
    pub snapshot: SnapshotMeta,
    /// Its index is then that of the map, which says nothing about the data.
    pub is_sharded: bool,
}

impl Chosen {
    fn is_of(&self, history: &Summary) -> bool {
        self.cluster == history.cluster && Lineage::of(&self.snapshot.membership).admit(&history.lineage)
    }

    fn is_end_of(&self, history: &Summary) -> bool {
        self.is_of(history)
            && history.last_command <= self.snapshot.last.index
            && (!self.is_sharded || history.newest.is_some_and(|it| it.id == self.snapshot.id))
    }
}

impl Overview {
    /// `restore` has the operator's word for the backup. An error lists the histories, and the commands.
    pub fn check_consent(
        &self,
        restore: Option<(&str, &Chosen)>,
        despite: Option<&str>,
    ) -> Result<(), String> {
        let Some(name) = self.consent() else { return Ok(()) };
        // A restore from this backup has followed it, whatever the clocks say.
        let is_continued = |chosen: &Chosen| {
            self.histories.iter().any(|it| has_begun_with(it.lineage.genesis, &chosen.snapshot))
        };
        let is_latest =
            |chosen: &Chosen| self.latest().is_some_and(|it| chosen.is_end_of(it)) && !is_continued(chosen);
        let is_named: bool = despite.is_some_and(|it| it.rsplit('/').next() == Some(&name));
        if is_named || restore.is_some_and(|(_, chosen)| is_latest(chosen)) {
            return Ok(());
        }
        let lines = self.histories.iter().map(|history| {
            let own: &str = if restore.is_some_and(|it| it.1.is_of(history)) {
                ", the history of your backup"
            } else {
                ""
            };
            let is_whole: bool = history.reach.as_ref().is_some_and(|it| it.last >= history.last_command);
            let is_free: bool = is_whole && self.latest().is_some_and(|it| std::ptr::eq(it, history));
            let consent: String = if is_free { String::new() } else { format!(" --despite {name}") };
            let way = history
                .reach
                .as_ref()
                .map_or(String::new(), |it| way_to_end(history, it, self.founder, &consent));
            format!("\n* {history}{own}{way}")
        });
        let lines: String = lines.chain(self.unreadable_lines()).collect();
        Err(match restore {
            None => format!(
                "`backup_to` has backups of an earlier cluster, so check that the nodes use the right data \
                 directories:{lines}\n* to begin without any of that data, run `init --despite {name}`"
            ),
            Some((backup, _)) => format!(
                "`backup_to` may have a later state than this backup:{lines}\n* to restore the chosen one \
                 anyway, run `init --restore {} --despite {name}`",
                quoted(backup)
            ),
        })
    }

    /// Returns the history with the latest dates, unless the dates leave a doubt.
    fn latest(&self) -> Option<&Summary> {
        let (first, others) = self.histories.split_first()?;
        let unreadable = self.unreadable.iter().map(|(_, dates, _)| *dates);
        let is_clear: bool = !first.dates.has_future()
            && others.iter().all(|it| !it.dates.has_future() && it.dates.last_past < first.dates.last_past)
            && unreadable.into_iter().all(|it| !it.has_future() && it.last_past <= first.dates.last_past);
        is_clear.then_some(first)
    }

    /// Returns the value for `--despite`. A name with a future date would stay valid until then.
    fn consent(&self) -> Option<String> {
        let latest: Option<&Summary> = self.histories.first();
        let is_later = |date: Option<u64>, cluster: ClusterId| {
            latest
                .is_none_or(|it| date > it.dates.last_past || (it.newest.is_none() && it.cluster == cluster))
        };
        let unreadable =
            self.unreadable.iter().rfind(|(name, dates, _)| is_later(dates.last_past, name.cluster));
        let backup = unreadable.map(|(name, ..)| *name).or(latest.and_then(|it| Some(it.newest?.name)));
        let file = || Some(latest?.first_file.as_ref()?.rsplit('/').next()?.to_owned());
        backup.map(|name| name.to_string()).or_else(file)
    }
}

fn way_to_end(history: &Summary, reach: &Reach, founder: Option<NodeId>, consent: &str) -> String {
    let Reach { last, is_on_founder, end, from, place, node } = reach;
    let name = |node: Option<NodeId>| node.map_or("a node".to_owned(), |it| format!("node {it}"));
    let (holder, founder) = (name(*node), name(founder));
    if history.last_command <= from.index || *last == from.index {
        let copy: String = match is_on_founder {
            true => String::new(),
            false => format!("copy that backup from `backup_to` of {holder} to that of {founder}, and "),
        };
        return format!("; to continue it, {copy}run `init --restore {from}{consent}`");
    }
    let until: String = if last < end { format!(" --until {}", last.next()) } else { String::new() };
    let copy: String = if *is_on_founder { String::new() } else { format!("copy the file to {founder}, ") };
    let file: String = format!("cluster{}-entry{last}.backup", history.cluster.0);
    format!(
        "; its log archive has commands that no backup has; to keep them, run your program on the machine of \
         {holder} with `replay {} --from {from}{until} --out {file}`, {copy}and there run `init --restore \
         {file}{consent}`",
        quoted(place)
    )
}
