//! Compares the data of each node with the writes of the clients.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::json;

use super::{Cluster, load::Record};

/// The result of comparing the data of one node with the writes of the clients.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    /// The number of acknowledged writes that were found at the acknowledged revision.
    pub found: usize,
    /// Acknowledged writes that are missing, or have another revision.
    pub lost: Vec<String>,
    /// Keys that were written once but applied more than once.
    pub twice: Vec<String>,
    /// Keys that no writer has written.
    pub invented: Vec<String>,
    /// The number of unacknowledged writes that were applied.
    pub unknown_found: usize,
}

/// The revision, the version and the value of each key.
pub type Contents = BTreeMap<String, (i64, i64, String)>;

impl Cluster {
    /// Returns all keys of a node. With `own_at`, reads the node's local state at this revision. Otherwise,
    /// the read is linearizable.
    pub fn contents(&self, node: usize, own_at: Option<i64>) -> Contents {
        let all = json!({
            "key": "AA==", "range_end": "AA==",
            "revision": own_at.unwrap_or_default().to_string(), "serializable": own_at.is_some(),
        });
        let (status, answer) = self.post(node, "/v3/kv/range", &all);
        assert_eq!(status, 200, "node {node}: {answer}");
        let number =
            |value: &serde_json::Value| value.as_str().and_then(|text| text.parse().ok()).unwrap_or(0);
        let text = |value: &serde_json::Value| {
            let bytes =
                STANDARD.decode(value.as_str().unwrap_or_default()).expect("keys and values are base64");
            String::from_utf8(bytes).expect("the keys and values are text")
        };
        let pairs = answer["kvs"].as_array().cloned().unwrap_or_default();
        let pair = |kv: &serde_json::Value| {
            (text(&kv["key"]), (number(&kv["mod_revision"]), number(&kv["version"]), text(&kv["value"])))
        };
        pairs.iter().map(pair).collect()
    }

    /// Compares the data of a node with the writes of the clients.
    pub fn audit(&self, node: usize, record: &Record) -> Audit {
        let mut contents = self.contents(node, None);
        let mut audit = Audit::default();
        for write in &record.acknowledged {
            match contents.remove(&write.key) {
                Some((revision, version, value)) if revision == write.revision && value == write.key => {
                    audit.found += 1;
                    if version != 1 {
                        audit.twice.push(write.key.clone());
                    }
                }
                other => audit.lost.push(format!("{write:?} is {other:?}")),
            }
        }
        for key in &record.unknown {
            if let Some((_, version, _)) = contents.remove(key) {
                audit.unknown_found += 1;
                if version != 1 {
                    audit.twice.push(key.clone());
                }
            }
        }
        audit.invented = contents.into_keys().filter(|key| key.starts_with('w')).collect();
        audit
    }

    /// Returns the highest revision that all nodes have reached, and whether all nodes have the same data at
    /// this revision.
    pub fn are_identical(&self) -> (i64, bool) {
        let revision_of = |node| {
            let (_, status) = self.post(node, "/v3/maintenance/status", &serde_json::json!({}));
            let revision = status["header"]["revision"].as_str().and_then(|revision| revision.parse().ok());
            revision.expect("every node runs")
        };
        let revision = self.nodes().map(revision_of).min().unwrap_or_default();
        let mut all = self.nodes().map(|node| self.contents(node, Some(revision)));
        let first = all.next().unwrap_or_default();
        (revision, all.all(|contents| contents == first))
    }
}
