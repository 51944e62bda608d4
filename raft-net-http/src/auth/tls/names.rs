//! The names that identify the holder of a certificate. rustls also matches wildcards, which would give the
//! holder of `*.cluster-1.raft.internal` every role and the identity of every node.

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

/// The DNS names among the subject alternative names of a certificate.
pub(super) struct Names(Vec<String>);

impl Names {
    /// Reads the first certificate of a chain. A certificate that can't be parsed has no names.
    pub(super) fn of(chain: &[CertificateDer<'_>]) -> Names {
        let read = || -> Option<Vec<String>> {
            let (_, parsed) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
            let names: &[GeneralName<'_>] = &parsed.subject_alternative_name().ok()??.value.general_names;
            let dns_names = names.iter().filter_map(|name| match name {
                GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
                _ => None,
            });
            Some(dns_names.collect())
        };
        Names(read().unwrap_or_default())
    }

    /// `name` must be in lower case.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|own| own == name)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    pub(super) fn describe(&self) -> String {
        describe(&self.0)
    }
}

/// Lists the names of nodes and roles, or all names if there are none.
pub(super) fn describe(presented: &[String]) -> String {
    // rustls writes `DnsName("node-1.cluster-7.raft.internal")`.
    let all = || presented.iter().map(|name| name.split('"').nth(1).unwrap_or(name));
    let ours: Vec<&str> = all().filter(|name| name.ends_with(".raft.internal")).collect();
    let names: Vec<&str> = if ours.is_empty() { all().collect() } else { ours };
    let list: String = names.join(", ").escape_debug().collect();
    match list {
        _ if list.is_empty() => "no DNS name (the common name does not count)".to_owned(),
        _ if list.contains('*') => format!("{list} (a wildcard does not count)"),
        _ => list,
    }
}
