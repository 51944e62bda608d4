//! The webhook's keys for data from before raft-actor 0.2.0. A new service needs none of this.

use raft_service::{Definition, Values};

pub(crate) const SETTINGS: &[Definition] = &[Definition::optional(
    "deployment",
    "booking-eu-prod",
    "Only for data from before raft-actor 0.2.0: the name that begins the webhook's keys.",
)];

pub(crate) fn read(values: &mut Values) -> String {
    let name = values.text("deployment").trim().to_owned();
    if name.len() > 64 || !name.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it)) {
        values.report("deployment: write at most 64 ASCII letters, digits and -._");
    }
    name
}

/// Without an origin, other clusters have the same keys, and a shared receiver would drop the event.
pub(crate) fn unique_key(key: String, has_origin: bool, deployment: &str) -> Result<String, &'static str> {
    match deployment {
        _ if has_origin => Ok(key),
        "" => Err("the data is from before raft-actor 0.2.0; set its previous `deployment` on all nodes"),
        _ => Ok(format!("{deployment}:{key}")),
    }
}

#[test]
fn only_a_cluster_without_an_origin_needs_and_uses_the_deployment() {
    let key = |has_origin, deployment| unique_key("key".to_owned(), has_origin, deployment).ok();
    let keys = [key(true, ""), key(true, "eu"), key(false, "eu"), key(false, "")];
    assert_eq!(keys.each_ref().map(Option::as_deref), [Some("key"), Some("key"), Some("eu:key"), None]);
}
