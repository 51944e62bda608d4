//! Makes the system calls of a process fail.

use std::process::{Command, Stdio};

/// Returns an strace command that injects a fault. Append the command that it should run. With `-D`, that
/// command keeps its process id, and strace runs in a separate process.
pub fn strace(inject: &str) -> Vec<String> {
    let calls = inject.split(':').next().unwrap_or_default();
    let words = ["strace", "-D", "-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={calls}")];
    let words = words.map(str::to_owned).into_iter();
    words.chain(["-e".to_owned(), format!("inject={inject}")]).collect()
}

pub fn can_trace() -> Result<(), String> {
    let words = strace("fsync:error=EIO:when=1");
    let run = Command::new(&words[0]).args(&words[1..]).arg("true").stdin(Stdio::null()).output();
    let output = run.map_err(|error| format!("`strace` cannot be run ({error})"))?;
    if output.status.success() && output.stderr.is_empty() {
        return Ok(());
    }
    Err(format!("`strace` has failed: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
