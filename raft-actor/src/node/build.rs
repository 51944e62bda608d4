//! Identifies the build that a node runs.

use std::{
    any::TypeId,
    env,
    fs::File,
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, Read, Seek, SeekFrom},
    sync::LazyLock,
};

/// How much of each end of the executable counts. The ends contain the linker's build ID, and the exact size
/// of each section. Reading everything would delay the start.
const END_BYTES: u64 = 64 << 10;

/// Returns a number that is equal on nodes with the same executable and the same state machine, or `None` if
/// the executable is not readable.
pub(super) fn build_of<S: 'static>() -> Option<u64> {
    static EXECUTABLE: LazyLock<Option<u64>> = LazyLock::new(|| hash_executable().ok());
    Some(hash(((*EXECUTABLE)?, TypeId::of::<S>())))
}

fn hash_executable() -> io::Result<u64> {
    // On Linux, this link opens the running program even after an upgrade has replaced the file.
    let mut file: File = File::open("/proc/self/exe").or_else(|_| File::open(env::current_exe()?))?;
    let size: u64 = file.metadata()?.len();
    let mut ends: Vec<u8> = Vec::new();
    (&file).take(END_BYTES).read_to_end(&mut ends)?;
    file.seek(SeekFrom::Start(size.saturating_sub(END_BYTES)))?;
    file.read_to_end(&mut ends)?;
    Ok(hash((size, ends)))
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher: DefaultHasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
