//! Reads the value of `--changes`.

use std::{fmt, ops::RangeInclusive, str::FromStr};

use raft_actor::LogIndex;

/// Indexes and ranges of them, as in `170-174,180`.
#[derive(Clone)]
pub(super) struct Indexes(pub(super) Vec<RangeInclusive<u64>>);

impl Indexes {
    pub(super) fn contains(&self, index: LogIndex) -> bool {
        self.0.iter().any(|range| range.contains(&index.0))
    }
}

impl FromStr for Indexes {
    type Err = String;

    fn from_str(text: &str) -> Result<Indexes, String> {
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let range: RangeInclusive<u64> = first.trim().parse().ok()?..=last.trim().parse().ok()?;
            (!range.is_empty()).then_some(range)
        };
        let explain = |part: &str| format!("{part:.40?} is neither an index nor a range such as 170-174");
        text.split(',')
            .map(|part| range(part).ok_or_else(|| explain(part)))
            .collect::<Result<_, _>>()
            .map(Indexes)
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges: Vec<String> = self.0.iter().map(|it| format!("{}-{}", it.start(), it.end())).collect();
        f.write_str(&ranges.join(","))
    }
}
