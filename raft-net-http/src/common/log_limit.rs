//! A rate limit for log messages.

use std::time::{Duration, Instant};

use tracing::warn;

/// How many messages about links to log per second. Without a limit, a flood of connections could fill the
/// disk.
const LOG_LINES_MAX: u32 = 10;

/// Counts log messages per second.
#[derive(Default)]
pub(crate) struct LogLimit {
    second: Option<Instant>,
    lines: u32,
}

impl LogLimit {
    pub(crate) fn allows(&mut self, now: Instant) -> bool {
        if self.second.is_none_or(|start| now.duration_since(start) >= Duration::from_secs(1)) {
            let skipped = self.lines.saturating_sub(LOG_LINES_MAX);
            if skipped > 0 {
                warn!("did not log {skipped} more messages about rejected connections");
            }
            *self = LogLimit { second: Some(now), lines: 0 };
        }
        self.lines = self.lines.saturating_add(1);
        self.lines <= LOG_LINES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_links_logs_a_few_lines_per_second() {
        let mut limit = LogLimit::default();
        let start = Instant::now();
        let mut logged = |milliseconds: std::ops::Range<u64>| {
            milliseconds.filter(|number| limit.allows(start + Duration::from_millis(*number))).count()
        };
        assert_eq!(logged(0..1000), 10);
        assert_eq!(logged(1000..3000), 20);
    }
}
