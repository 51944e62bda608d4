//! Identifies the build that this process runs.

use std::{
    env,
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    sync::OnceLock,
};

use super::hasher::hash_of_bytes;

/// The start of an executable contains the linker's build id, and both ends contain the sizes of its
/// sections.
const END_BYTES: u64 = 16 << 10;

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
    let mut ends: Vec<u8> = Vec::new();
    for start in [0, length.saturating_sub(END_BYTES)] {
        file.seek(SeekFrom::Start(start))?;
        (&mut file).take(END_BYTES).read_to_end(&mut ends)?;
    }
    Ok(hash_of_bytes(length, &ends))
}
