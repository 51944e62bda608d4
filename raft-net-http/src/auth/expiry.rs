//! The warning before a certificate or its CA expires.

use std::time::{Duration, SystemTime};

use raft_actor::internal::{Problem, ProblemKind};

const DAY: Duration = Duration::from_secs(86_400);

/// How many days before a certificate expires the node begins to warn.
const WARN_DAYS: u64 = 30;

/// When the certificates of a node expire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expiry {
    pub(crate) certificate: SystemTime,
    pub(crate) authority: SystemTime,
}

impl Expiry {
    pub(crate) fn alarm(self, now: SystemTime) -> Option<Problem> {
        let warning = |end: SystemTime| match end.duration_since(now) {
            Err(_) => Some("has expired".to_owned()),
            Ok(left) => match left.as_secs().div_ceil(DAY.as_secs()) {
                0 | 1 => Some("expires within a day".to_owned()),
                days => (days <= WARN_DAYS).then(|| format!("expires within {days} days")),
            },
        };
        let own = warning(self.certificate).map(|when| {
            format!(
                "The certificate {when}. Run `raftctl certs new`, and copy the new files over the old ones."
            )
        });
        let authority = warning(self.authority).map(|when| {
            format!("The CA {when}. Run `raftctl certs new` in a new directory, and rotate the CA.")
        });
        let message = Vec::from_iter(own.into_iter().chain(authority)).join(" ");
        (!message.is_empty()).then(|| ProblemKind::CertificateExpires.with(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_what_expires() {
        let day = |days: u32| SystemTime::UNIX_EPOCH + DAY * days;
        let alarm =
            |own, authority| Expiry { certificate: day(own), authority: day(authority) }.alarm(day(1));
        assert_eq!(alarm(32, 32), None);
        assert!(alarm(31, 99).unwrap().message.starts_with("The certificate expires within 30 days."));
        assert!(alarm(99, 0).unwrap().message.starts_with("The CA has expired."));
    }
}
