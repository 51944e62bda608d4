//! The command `trace`.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Write},
    path::PathBuf,
};

use raft_actor::{
    error::TraceError,
    trace::{TextFormat, merge},
};

use crate::{Failure, status::print_json};

/// Merges the traces in `files`, ordered by time, and prints one line per event. With `json`, prints the
/// steps unchanged, as they are in the files.
pub(crate) fn print<'a>(
    files: impl Iterator<Item = &'a PathBuf>,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut traces = Vec::new();
    for file in files {
        let refused = |error: io::Error| Failure::Refused(format!("{}: {error}", file.display()));
        traces.push(BufReader::new(File::open(file).map_err(refused)?));
    }
    let mut columns = TextFormat::new();
    let mut out = BufWriter::new(out);
    for record in merge(traces) {
        let record = record.map_err(|error: TraceError| Failure::Refused(error.to_string()))?;
        if json {
            print_json(&record, &mut out)?;
        } else {
            out.write_all(columns.show(&record).as_bytes())?;
        }
    }
    Ok(out.flush()?)
}
