//! A file system that a test can fill.

use std::{
    fs::{self, File},
    io::Write,
    path::PathBuf,
    process::{Command, Stdio},
};

/// A small file system in memory. Dropping this unmounts it.
pub struct SmallDisk {
    directory: PathBuf,
}

impl SmallDisk {
    /// Mounts the file system. This needs root.
    ///
    /// # Errors
    ///
    /// Returns a message that names what this machine lacks.
    pub fn new(directory: PathBuf, mebibytes: u64) -> Result<SmallDisk, String> {
        fs::create_dir_all(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "tmpfs"])
            .arg(&directory)
            .stdin(Stdio::null());
        let output = mount.output().map_err(|error| format!("`mount` cannot be run ({error})"))?;
        if output.status.success() {
            return Ok(SmallDisk { directory });
        }
        Err(format!("`mount -t tmpfs` has failed: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }

    /// Uses up all free space.
    pub fn fill(&self) {
        let ballast = File::options().create(true).append(true).open(self.directory.join("ballast"));
        let mut ballast = ballast.expect("the file can be created");
        while ballast.write_all(&[7; 4096]).is_ok() {}
    }

    /// Frees the space that [`SmallDisk::fill`] has taken.
    pub fn clear(&self) {
        fs::remove_file(self.directory.join("ballast")).expect("the file exists");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a process that was just killed may still be using the files.
        let unmounted = Command::new("umount").arg("-l").arg(&self.directory).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} is still mounted", self.directory.display());
        }
    }
}
