//! Identifies the build that this process runs.

use std::{
    env,
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    sync::OnceLock,
};

use super::hasher::hash_of_bytes;

/// How much is read at a time, and at each end of a debug build.
const PART_BYTES: u64 = 64 << 10;

/// Returns a number that is the same for copies of an executable, and differs between builds. If the file is
/// unreadable, the number is random, so that this node is compared with no other one.
///
/// A node calls this at startup, because an upgrade can replace the file long before the restart.
pub(crate) fn executable_id() -> u64 {
    static ID: OnceLock<u64> = OnceLock::new();
    *ID.get_or_init(|| read_id().unwrap_or_else(|_| fastrand::u64(..)))
}

fn read_id() -> io::Result<u64> {
    let mut file: File = File::open("/proc/self/exe").or_else(|_| File::open(env::current_exe()?))?;
    let length: u64 = file.metadata()?.len();
    // Without optimizations, hashing takes seconds. The ends have the linker's build id, if there is one, and
    // the sizes of all sections.
    let stride: u64 = if cfg!(debug_assertions) { length.saturating_sub(PART_BYTES) } else { 0 };
    let (mut hash, mut part): (u64, Vec<u8>) = (length, Vec::new());
    for start in (0..length).step_by(stride.max(PART_BYTES) as usize) {
        part.clear();
        file.seek(SeekFrom::Start(start))?;
        (&mut file).take(PART_BYTES).read_to_end(&mut part)?;
        hash = hash_of_bytes(hash, &part);
    }
    Ok(hash)
}
