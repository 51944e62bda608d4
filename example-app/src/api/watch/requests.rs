//! etcd's `WatchRequest`.

use bytes::Bytes;
use serde::Deserialize;

use crate::store::{Filter, json};

/// A request of a client. It has one of these fields.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct WatchRequest {
    #[serde(alias = "createRequest")]
    pub(super) create_request: Option<Create>,
    #[serde(alias = "cancelRequest")]
    pub(super) cancel_request: Option<Cancel>,
    #[serde(alias = "progressRequest")]
    pub(super) progress_request: Option<Progress>,
}

/// Begins a watch.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Create {
    #[serde(deserialize_with = "json::bytes")]
    key: Bytes,
    #[serde(alias = "rangeEnd", deserialize_with = "json::bytes")]
    range_end: Bytes,
    /// The first revision to watch. 0 means the next one.
    #[serde(alias = "startRevision", deserialize_with = "json::number")]
    pub(super) start_revision: i64,
    #[serde(alias = "progressNotify", deserialize_with = "json::nullable")]
    pub(super) progress_notify: bool,
    #[serde(deserialize_with = "json::nullable")]
    filters: Vec<Unwanted>,
    #[serde(alias = "prevKv", deserialize_with = "json::nullable")]
    prev_kv: bool,
    /// The id of the watch. 0 means that the node chooses it.
    #[serde(alias = "watchId", deserialize_with = "json::number")]
    pub(super) watch_id: i64,
    /// Whether a large message may be split in the middle of a revision.
    #[serde(deserialize_with = "json::nullable")]
    pub(super) fragment: bool,
}

/// Ends a watch.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Cancel {
    #[serde(alias = "watchId", deserialize_with = "json::number")]
    pub(super) watch_id: i64,
}

/// Asks for the revision that all watches have reached.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Progress {}

#[derive(Deserialize)]
struct Unwanted(#[serde(deserialize_with = "json::named")] FilterType);

#[derive(Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum FilterType {
    #[default]
    NoPut,
    NoDelete,
}

impl Create {
    pub(super) fn filter(self) -> Filter {
        let is_unwanted = |change| self.filters.iter().any(|unwanted| unwanted.0 == change);
        Filter {
            no_put: is_unwanted(FilterType::NoPut),
            no_delete: is_unwanted(FilterType::NoDelete),
            prev_kv: self.prev_kv,
            // Like etcd: an empty key stands for the first possible key.
            key: if self.key.is_empty() { Bytes::from_static(b"\0") } else { self.key },
            range_end: self.range_end,
        }
    }
}
