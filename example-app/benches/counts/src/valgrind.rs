//! Counts instructions by running this program in valgrind.

use std::{
    env,
    process::{Child, Command, Stdio},
};

use crate::operations::Operation;

/// Makes the C library copy and fill memory with loops, for all sizes and on all processors. Some processors
/// have a single instruction for this, which valgrind counts once per byte.
const LOOPS: &str =
    "glibc.cpu.x86_rep_movsb_threshold=1000000000:glibc.cpu.x86_rep_stosb_threshold=1000000000";

/// Returns the number of instructions per operation. Subtracts a run with only the warm-up from a longer run,
/// so that the result does not include the start and the end of the program.
pub(crate) fn count(operation: &Operation) -> Result<u64, String> {
    let without = start(operation, operation.warm_up)?;
    let with = start(operation, operation.warm_up + operation.counted)?;
    let (without, with) = (total(operation, without)?, total(operation, with)?);
    let difference = with
        .checked_sub(without)
        .ok_or_else(|| format!("{}: the longer run needed fewer instructions", operation.name))?;
    let part: u64 = operation.without.and_then(Operation::named).map_or(Ok(0), |part| count(&part))?;
    Ok(difference.div_ceil(operation.counted).saturating_sub(part))
}

fn start(operation: &Operation, times: u64) -> Result<Child, String> {
    let program =
        env::current_exe().map_err(|error| format!("cannot find the path of this program: {error}"))?;
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]);
    valgrind.arg(program).args(["--run", operation.name, &times.to_string()]);
    valgrind.env("GLIBC_TUNABLES", LOOPS);
    valgrind.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    valgrind
        .spawn()
        .map_err(|error| format!("cannot start valgrind ({error}); install it, or add it to the PATH"))
}

fn total(operation: &Operation, run: Child) -> Result<u64, String> {
    let output = run.wait_with_output().map_err(|error| format!("{}: {error}", operation.name))?;
    let printed = String::from_utf8_lossy(&output.stderr);
    let total = if output.status.success() { read(&printed) } else { None };
    total.ok_or_else(|| format!("{}: valgrind has printed no count:\n{printed}", operation.name))
}

/// Reads the total number of instructions from a line like `==123== I   refs:      1,234,567`.
fn read(printed: &str) -> Option<u64> {
    let line = printed.lines().find(|line| line.contains(" I ") && line.contains("refs:"))?;
    line.rsplit(':').next()?.trim().replace(',', "").parse().ok()
}
