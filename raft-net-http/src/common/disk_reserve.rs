//! When a disk counts as almost full.

/// Returns how many bytes of a file system should stay free: a tenth, but at most 1 GiB.
pub(crate) fn disk_reserve(size: u64) -> u64 {
    (size / 10).min(1 << 30)
}
