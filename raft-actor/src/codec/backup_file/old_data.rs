//! The header of a backup in the first layout.

use crate::{
    codec::backup_file::Header,
    model::{entry::SnapshotMeta, membership::old_data::FirstMembership, postcard_values::decode_exact},
};

impl Header {
    /// Both layouts end with a membership and a `bool`, so the membership tells them apart.
    pub(crate) fn of_first_layout(bytes: &[u8]) -> Option<Header> {
        let (cluster_id, node_id, id, last, membership_log_id, membership, without_state) =
            decode_exact(bytes)?;
        let membership = Box::new(FirstMembership::convert(membership)?);
        let snapshot = SnapshotMeta {
            id,
            last,
            membership,
            membership_log_id,
            without_state,
            ..SnapshotMeta::default()
        };
        Some(Header { cluster_id, node_id, snapshot })
    }
}
