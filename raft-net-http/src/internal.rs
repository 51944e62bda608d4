//! Items that are public only for `raft-service`. Any release can change them.

pub use crate::{
    api::{
        check::CommandCheck,
        format::from_json_within,
        key::{KeyHeader, content_hash, fingerprint, submit_keyed, submit_keyed_to_shard},
        whole_floats::WholeFloats,
    },
    common::body_hash::BodyHash,
    server::{
        Embedded, OtherServer,
        guard::{body::BodyBytesMax, public::PublicPaths},
    },
};
