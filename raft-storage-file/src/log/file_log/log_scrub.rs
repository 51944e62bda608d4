//! Verifies the segments of an open log, a few frames at a time.
//!
//! The scrubber reads on its own caller's thread, so appends do not wait for it. A flushed frame never
//! changes while its segment is part of the log, not even in a truncation. But a purge recycles the file, so
//! a bad frame counts only if the log still has the segment afterwards.

use std::path::Path;

use raft_actor::{
    storage::{Findings, Scrubber, StorageError},
    types::LogIndex,
};

use super::StoreAccess;
use crate::{
    error::{if_space, scrub_warning},
    layout::BLOCK_BYTES,
    log::{read::ReadBuffer, recovery::verify_frame, segment::Segment, store::Store},
};

/// After a segment could not be prepared, every this many checks try again.
const RETRY_EVERY: u64 = 10;

pub(crate) struct LogScrubber<L> {
    log: L,
    /// The next frame to verify. It stays at a damaged frame, so that every check sees the current state.
    cursor: Cursor,
    /// The last segment of the current pass. Without it, a pass over a growing log would never end.
    last_segment_id: Option<u64>,
    is_damaged: bool,
    /// A node stops after it has copied its lost entries, so only an earlier run can have left a copy.
    may_have_lost: bool,
    checks: u64,
}

#[derive(Default)]
struct Cursor {
    segment_id: u64,
    /// The size and the number of the verified frames in this segment.
    bytes: u64,
    frames: u64,
}

impl Cursor {
    fn start_of(segment_id: u64) -> Cursor {
        Cursor { segment_id, ..Cursor::default() }
    }
}

impl<L: StoreAccess> Scrubber for LogScrubber<L> {
    fn check(&mut self, mut bytes_max: u64) -> Result<Findings, StorageError> {
        self.checks += 1;
        let retries = self.checks.is_multiple_of(RETRY_EVERY);
        let (is_free, may_have_lost) = (!self.is_damaged, self.may_have_lost);
        let check = move |store: &mut Store| {
            store.live_files.check_all()?;
            let lost: Option<String> = may_have_lost.then(|| store.lost_entries()).flatten();
            Ok((store.check_space(retries), store.suspect.take_if(|_| is_free), lost))
        };
        let (mut findings, suspect, lost) = self.log.with_store(check)?.unwrap_or_default();
        self.may_have_lost = lost.is_some();
        findings.warning =
            lost.into_iter().chain(findings.warning).reduce(|lost, it| format!("{lost}; also, {it}"));
        if let Some(id) = suspect {
            // The node can't restart with this segment, so the rate limit does not apply.
            (self.cursor, self.last_segment_id, bytes_max) = (Cursor::start_of(id), Some(id), u64::MAX);
        }
        let bytes_max = bytes_max.max(std::mem::take(&mut self.is_damaged).into());
        while findings.bytes_read < bytes_max && !findings.is_pass_complete && !self.is_damaged {
            self.continue_pass(bytes_max, &mut findings)?;
        }
        Ok(findings)
    }
}

impl<L: StoreAccess> LogScrubber<L> {
    pub(crate) fn new(log: L) -> LogScrubber<L> {
        LogScrubber {
            log,
            cursor: Cursor::default(),
            last_segment_id: None,
            is_damaged: false,
            may_have_lost: true,
            checks: 0,
        }
    }

    /// Verifies frames of one segment, or ends the pass.
    fn continue_pass(&mut self, bytes_max: u64, findings: &mut Findings) -> Result<(), StorageError> {
        let ids = self.cursor.segment_id..=self.last_segment_id.unwrap_or(u64::MAX);
        let next = self.log.with_store(move |store| {
            let next = store.segments.iter().find(|segment| ids.contains(&segment.header.id));
            Ok(next.map(|segment| (segment.clone(), store.newest_segment().header.id)))
        })?;
        let Some((segment, newest_id)) = next.flatten() else {
            (self.cursor, self.last_segment_id, findings.is_pass_complete) = (Cursor::default(), None, true);
            return Ok(());
        };
        let id = segment.header.id;
        self.last_segment_id.get_or_insert(newest_id);
        if id != self.cursor.segment_id {
            self.cursor = Cursor::start_of(id);
        }
        let verified = segment.verify_ends(id < newest_id);
        let Err(error) = verified.and_then(|()| self.verify_frames(&segment, bytes_max, findings)) else {
            return Ok(());
        };
        if let Some(through) = self.log.with_store(move |store| store.retire(id))?.flatten() {
            (findings.damage, findings.purge_through) = (Some(scrub_warning(&error)), through);
            self.is_damaged = true;
        }
        Ok(())
    }

    fn verify_frames(
        &mut self,
        segment: &Segment,
        bytes_max: u64,
        findings: &mut Findings,
    ) -> Result<(), StorageError> {
        let (cursor, mut buffer) = (&mut self.cursor, ReadBuffer::default());
        while BLOCK_BYTES + cursor.bytes < segment.length {
            if findings.bytes_read >= bytes_max {
                return Ok(());
            }
            let seq = segment.header.last_seq + cursor.frames + 1;
            let bytes = verify_frame(&mut buffer, segment, BLOCK_BYTES + cursor.bytes, seq)?;
            (cursor.bytes, cursor.frames) = (cursor.bytes + bytes, cursor.frames + 1);
            findings.bytes_read += bytes;
        }
        *cursor = Cursor::start_of(segment.header.id + 1);
        Ok(())
    }
}

impl Store {
    /// Passes the damage that a read has found on to the scrub.
    pub(crate) fn report_damage(&mut self, path: &Path) {
        let segment = self.segments.iter().find(|segment| segment.path == path);
        self.suspect = self.suspect.max(segment.map(|segment| segment.header.id));
    }

    /// Measures the space, and warns if the log cannot get its next segment.
    fn check_space(&mut self, retries: bool) -> Findings {
        let (folder, newest) = (self.folder.layout.log(), &self.newest_segment().header);
        let capacity = self.folder.capacity(newest.id + 1);
        let mut findings = Findings::default();
        findings.free_bytes = self.folder.disk.free_bytes(&folder);
        if findings.free_bytes.is_some() {
            findings.log_bytes = self.purgeable_bytes();
        }
        // Segments shrink with the free space, so the normal size is no measure.
        if findings.free_bytes.is_some_and(|free| free < capacity / 8 + self.kept_bytes()) {
            findings.warning = Some(format!(
                "the disk is full: {} has hardly any space left for the next segment, so the node may soon \
                 reject writes; check `df -h`, and free some space or enlarge the volume",
                folder.display()
            ));
            return findings;
        }
        // The free space does not show a quota, for example.
        if retries {
            self.preallocator.retry(capacity);
        }
        findings.warning = self.preallocator.failure().map(|error| {
            format!(
                "cannot prepare the next segment ({error}), so writes may soon fail; check `df -h`, `df -i` \
                 and the quota, and free some space"
            )
        });
        findings
    }

    /// Stops writing to a damaged segment. Returns the entry through which a purge deletes the segment, or
    /// `None` if the log no longer has it.
    fn retire(&mut self, id: u64) -> Result<Option<LogIndex>, StorageError> {
        if self.segments.iter().all(|segment| segment.header.id != id) {
            return Ok(None);
        }
        if self.newest_segment().header.id == id {
            if_space(self.start_segment(0, false))?;
        }
        // If all its entries are already purged, no later purge may come.
        self.remove_segments()?;
        let frames = &self.index.frames;
        let last = frames.range(..frames.partition_point(|frame| frame.segment_id <= id)).next_back();
        Ok(Some(last.map_or(self.index.purged.index, |frame| frame.last())))
    }
}
