//! Reads and writes the file with the recorded counts, which is also human-readable.

use std::{collections::BTreeMap, fs};

use crate::operations::Operation;

/// The file is in the source tree, regardless of the current directory.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/recorded.txt");

/// How far a count may be above the recorded one, in percent. A different C library can already cause 3.4%.
pub(crate) const TOLERANCE_PERCENT: f64 = 5.0;

/// The compiler and the target of this program. Counts are comparable only if both are the same.
pub(crate) const BUILT_BY: &str = concat!(env!("COUNTS_RUSTC"), " for ", env!("COUNTS_TARGET"));

const HEAD: &str = "\
# The number of instructions per operation. `--record` writes this file. The section \"Instruction counts\" of
# example-app/benches/README.md explains it.
";

const BUILD: &str = "built by";

pub(crate) struct Record {
    pub(crate) built_by: String,
    pub(crate) counts: BTreeMap<String, u64>,
}

pub(crate) fn read() -> Result<Record, String> {
    parse(&fs::read_to_string(FILE).map_err(|error| format!("cannot read {FILE}: {error}"))?)
}

/// Replaces the recorded counts of these operations. If the file is from a different compiler or target,
/// replaces the whole file.
pub(crate) fn write(counted: &[(Operation, u64)]) -> Result<(), String> {
    let mut counts = match read() {
        Ok(record) if record.built_by == BUILT_BY => record.counts,
        _ => BTreeMap::new(),
    };
    counts.extend(counted.iter().map(|(operation, count)| (operation.name.to_owned(), *count)));
    fs::write(FILE, format_record(&counts)).map_err(|error| format!("cannot write {FILE}: {error}"))?;
    println!("wrote the counts to {FILE}");
    Ok(())
}

fn format_record(counts: &BTreeMap<String, u64>) -> String {
    let of =
        |operation: &Operation| Some(format!("{:<20}{:>10}\n", operation.name, counts.get(operation.name)?));
    let rows: String = Operation::ALL.iter().filter_map(of).collect();
    format!("{HEAD}{BUILD} {BUILT_BY}\n{rows}")
}

fn parse(text: &str) -> Result<Record, String> {
    let (mut built_by, mut counts) = (None, BTreeMap::new());
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        if let Some(build) = line.strip_prefix(BUILD) {
            built_by = Some(build.trim().to_owned());
            continue;
        }
        let pair = line.split_whitespace().collect::<Vec<_>>();
        let ([name, _], Some(Ok(count))) = (&pair[..], pair.get(1).map(|count| count.parse())) else {
            return Err(format!("{FILE}: {line:?} is not a name and a number"));
        };
        counts.insert((*name).to_owned(), count);
    }
    let built_by = built_by.ok_or_else(|| format!("{FILE} has no line that starts with `{BUILD}`"))?;
    Ok(Record { built_by, counts })
}
