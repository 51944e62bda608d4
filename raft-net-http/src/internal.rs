//! Items that are public only for our other crates. Any release can change them.

#[cfg(feature = "settings")]
pub use crate::settings::removed::judge_removed_setting;
pub use crate::{
    api::{
        check::CommandCheck,
        format::{JsonRules, complete, incomplete},
        key::{KeyHeader, content_hash, fingerprint, for_user, submit_keyed, submit_keyed_to_shard},
        requests::Conversion,
        uploads::{Upload, Uploads},
    },
    auth::{caller::operator_of, logged_in::LoggedIn},
    backups::{fetch::backup_files, init::InitSettings},
    common::{
        body_hash::BodyHash,
        current_request::{CurrentRequest, KeyOwner, RequestKey, WriteEffect},
        failure::Refusal,
        head::{get_or_head, head_of_stream},
    },
    nodes::missing_group,
    peer::{beside_http::BesideHttp, http_addresses::HttpAddresses, requests::Answers},
    server::{
        Embedded, OtherServer,
        connections::raise_open_files_limit,
        guard::{
            anonymous::{Anonymous, Reached},
            body::BodyBytesMax,
            cors::parse_origin,
            login::{FindPattern, Identify, LoginGate, NO_SESSIONS},
            open::mount_apart,
            origin::is_same_origin,
            public::PublicPaths,
        },
        resources::{ResourceLevels, Resources},
    },
};
