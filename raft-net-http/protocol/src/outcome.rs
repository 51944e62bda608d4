//! Decides what an error response proves: the request was applied, it was not, or the outcome is unknown.

use serde::Deserialize;
use serde_json::Value;

use crate::{
    error::{ApiError, Done, ErrorKind},
    paths::WRITE_PATH,
    printable,
    reason::Reason,
};

/// What a response other than a success says about its request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// [`ApiError::done`] says whether the request was applied. Fields that the body lacks are inferred.
    pub error: ApiError,
    /// Whether the body has the field `done`. If not, it comes from a proxy or from an application's route.
    pub is_explicit: bool,
}

impl Outcome {
    /// Classifies the response to a request for `path`. The body's field `done` decides, and the HTTP status
    /// is the fallback. Kinds and reasons that only a newer node knows count as missing.
    pub fn of(path: &str, status: u16, body: &[u8]) -> Outcome {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        let kind = ErrorKind::deserialize(&json["error"]).ok();
        let (stated, message) = (Done::deserialize(&json["done"]).ok(), json["message"].as_str());
        let done = match (kind, stated, status) {
            // For these kinds, `no` covers only this attempt. An earlier one may have been applied.
            (Some(ErrorKind::Forgotten | ErrorKind::SessionExpired), ..) => Done::Maybe,
            (_, Some(done), _) => done,
            // On this route, nodes always send `done`. A proxy can return any status after it has forwarded
            // the request.
            _ if path == WRITE_PATH => Done::Maybe,
            // A timeout middleware of the application can send this status while its handler writes.
            (.., 408) if !path.starts_with("/raft/v1/") => Done::Maybe,
            (.., 400..=499) => Done::No,
            (.., 501 | 503) if message.is_some() => Done::No,
            _ => Done::Maybe,
        };
        // After a pause of the node, even a complete request can get 408, so a retry can succeed.
        let kind = kind.filter(|_| status != 408).unwrap_or(match status {
            _ if done != Done::No => ErrorKind::Unknown,
            429 if message.is_some() => ErrorKind::Overloaded,
            408 | 503 => ErrorKind::Unavailable,
            _ => ErrorKind::Invalid,
        });
        let mut message = match (message, status) {
            (Some(message), _) => printable(message),
            (None, 404) => format!("its program has no route for this request (HTTP {status})"),
            (None, 408) if body.is_empty() => format!("the request has timed out (HTTP {status})"),
            // The body can be a whole web page.
            (None, 400..=499) => {
                format!("{:.500} (HTTP {status})", printable(String::from_utf8_lossy(body).trim()))
            }
            (None, _) => format!("HTTP {status}"),
        };
        let reason = Reason::deserialize(&json["reason"]).ok();
        if let Some(reason) = reason {
            message = reason.mark(message);
        }
        let leader = Deserialize::deserialize(&json["leader"]).ok();
        let error = ApiError { error: kind, reason, message, done, leader };
        Outcome { error, is_explicit: stated.is_some() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_status_decides_only_without_the_field_done() {
        let (message, text) = (r#"{"message":"x"}"#, "x");
        for (status, body, done) in [
            (400, message, Done::No),
            (403, text, Done::No),
            (408, "", Done::Maybe),
            (501, message, Done::No),
            (503, message, Done::No),
            (503, text, Done::Maybe),
            (500, message, Done::Maybe),
            (502, message, Done::Maybe),
            (504, message, Done::Maybe),
            (504, r#"{"done":"no"}"#, Done::No),
            (400, r#"{"done":"yes"}"#, Done::Yes),
            (503, r#"{"error":"timed out","message":"x","done":"maybe"}"#, Done::Maybe),
        ] {
            assert_eq!(
                Outcome::of("/v3/kv/put", status, body.as_bytes()).error.done,
                done,
                "{status} {body}"
            );
        }
    }

    #[test]
    fn the_field_reason_counts_with_any_message() {
        let usual = ApiError::group_required().message;
        for (body, reason) in [
            (json!({ "message": "other words", "reason": "group_required" }), Some(Reason::GroupRequired)),
            (json!({ "message": usual, "reason": "shard_required" }), Some(Reason::ShardRequired)),
            (json!({ "message": "other words", "reason": "from_a_newer_node" }), None),
        ] {
            let Outcome { error, .. } = Outcome::of("/", 400, body.to_string().as_bytes());
            assert_eq!((Reason::of(&error.message), error.reason), (reason, reason), "{body}");
        }
        let without_field = json!({ "message": usual }).to_string();
        assert_eq!(Outcome::of("/", 400, without_field.as_bytes()).error.reason, None);
    }
}
