//! The warnings that follow from the findings of the scrub.

use std::collections::BTreeMap;

use crate::{actors::messages::Scrubbed, core::Input, storage::Findings, types::NodeId};

/// The current problems of each storage.
#[derive(Default)]
pub(super) struct StorageWarnings(BTreeMap<Scrubbed, String>);

impl StorageWarnings {
    /// Records and logs the findings. Returns the input that lets the core replace damaged data.
    pub(super) fn update(&mut self, node: NodeId, storage: Scrubbed, findings: Findings) -> Option<Input> {
        let input = findings.damage.as_ref().map(|_| match storage {
            Scrubbed::Log => Input::LogDamaged { through: findings.purge_through },
            Scrubbed::Snapshots => Input::SnapshotDamaged,
        });
        let warning = join(findings.damage.iter().chain(&findings.warning));
        match warning {
            Some(warning) if self.0.get(&storage) != Some(&warning) => {
                tracing::warn!(%node, "{warning}");
                self.0.insert(storage, warning);
            }
            None if self.0.remove(&storage).is_some() && self.0.is_empty() => {
                tracing::warn!(%node, "the problem with the storage is resolved");
            }
            _ => {}
        }
        input
    }

    pub(super) fn text(&self) -> Option<String> {
        join(self.0.values())
    }
}

fn join<'a>(warnings: impl Iterator<Item = &'a String>) -> Option<String> {
    warnings.cloned().reduce(|all, next| format!("{all}; also, {next}"))
}
