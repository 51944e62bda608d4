//! Items that are public only for `raftctl`. Any release can change them.

pub use crate::operator::backup::BackupBody;
