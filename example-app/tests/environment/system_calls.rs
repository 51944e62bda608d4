//! A system call filter does not kill a node, whoever has installed it.

use super::{cluster, wait_for_write};

/// Runs its arguments with a seccomp filter that kills the process for `setpriority` (141) and
/// `sched_setscheduler` (144).
const LAUNCHER: &str = r#"
import ctypes, os, struct, sys
rules = [(0x20, 0, 0, 0), (0x15, 2, 0, 141), (0x15, 1, 0, 144), (6, 0, 0, 0x7FFF0000), (6, 0, 0, 1 << 31)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
program, libc = struct.pack("HP", len(rules), ctypes.addressof(code)), ctypes.CDLL(None)
assert libc.prctl(38, 1, 0, 0, 0) == 0 and libc.prctl(22, 2, program, 0, 0) == 0
os.environ.pop("INVOCATION_ID", None)
os.execv(sys.argv[1], sys.argv[1:])
"#;

#[test]
fn a_node_runs_under_a_filter_that_forbids_scheduling_calls() {
    let mut cluster = cluster(1);
    cluster.under.insert(1, ["python3", "-c", LAUNCHER].map(str::to_owned).into());
    cluster.start(1);
    wait_for_write(&cluster, 1);
    assert_eq!(cluster.signal(1, "TERM").code(), Some(0));
}
