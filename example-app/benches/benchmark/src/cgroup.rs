//! Limits the CPU time of a process, with cgroups v1 or v2.

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
};

use crate::Result;

const ROOT: &str = "/sys/fs/cgroup";

/// The kernel's shortest quota. A longer one would pause the process for longer at a time.
const QUOTA_MICROSECONDS: u32 = 1000;

/// Dropping it ends the limit.
pub struct CpuLimit {
    directory: PathBuf,
    process: u32,
}

impl CpuLimit {
    /// Lets a process use this percentage of a core. Within that limit, it runs before other processes.
    pub fn new(process: u32, percent: u32) -> Result<CpuLimit> {
        let (root, period) = (Path::new(ROOT), QUOTA_MICROSECONDS * 100 / percent);
        let is_v2 = root.join("cgroup.controllers").exists();
        let directory = root.join(if is_v2 { "" } else { "cpu" }).join(format!("raft-benchmark-{process}"));
        fs::create_dir(&directory).map_err(|error| {
            format!("cannot create the cgroup {}: {error}; run the benchmark as root", directory.display())
        })?;
        let limit = CpuLimit { directory, process };
        if is_v2 {
            limit.set("../cgroup.subtree_control", "+cpu")?;
            limit.set("cpu.max", format!("{QUOTA_MICROSECONDS} {period}"))?;
            limit.set("cpu.weight", 800)?;
        } else {
            limit.set("cpu.cfs_period_us", period)?;
            limit.set("cpu.cfs_quota_us", QUOTA_MICROSECONDS)?;
            limit.set("cpu.shares", 8192)?;
        }
        limit.set("cgroup.procs", process).map(|()| limit)
    }

    fn set(&self, name: &str, value: impl Display) -> Result {
        let file = self.directory.join(name);
        fs::write(&file, value.to_string())
            .map_err(|error| format!("cannot write {value} to {}: {error}", file.display()).into())
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        // The process may have exited.
        let _ = self.set("../cgroup.procs", self.process);
        if let Err(error) = fs::remove_dir(&self.directory) {
            eprintln!("cannot remove the cgroup {}: {error}", self.directory.display());
        }
    }
}
