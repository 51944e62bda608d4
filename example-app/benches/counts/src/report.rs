//! Compares the measured counts with the recorded ones.

use crate::{
    operations::Operation,
    record::{self, BUILT_BY, TOLERANCE_PERCENT},
};

/// Prints the comparison. Returns true if all operations are within the tolerance.
pub(crate) fn compare(counted: &[(Operation, u64)]) -> Result<bool, String> {
    let record = record::read()?;
    println!("{:<20}{:>12}{:>12}{:>9}   operation", "", "counted", "recorded", "");
    let (mut above, mut below) = (Vec::new(), Vec::new());
    for (operation, count) in counted {
        let recorded = record.counts.get(operation.name).copied();
        let recorded = recorded.ok_or_else(|| {
            format!("{} has no recorded count; run this program with --record", operation.name)
        })?;
        let percent = (*count as f64 / recorded as f64 - 1.0) * 100.0;
        println!(
            "{:<20}{count:>12}{recorded:>12}{percent:>+8.1}%   {}",
            operation.name, operation.description
        );
        if percent > TOLERANCE_PERCENT {
            above.push(operation.name);
        } else if percent < -TOLERANCE_PERCENT {
            below.push(operation.name);
        }
    }
    if record.built_by != BUILT_BY {
        return Err(format!(
            "cannot compare the counts: the recorded ones are from {}, the new ones from {BUILT_BY}; run \
             this program with --record before your change",
            record.built_by
        ));
    }
    if !below.is_empty() {
        println!(
            "\nFewer instructions than before: {}. Run this program with --record to keep the new counts.",
            below.join(", ")
        );
    }
    if !above.is_empty() {
        println!(
            "\nOver {TOLERANCE_PERCENT} % more instructions than recorded: {}. Make the code faster. If the \
             change is worth the cost, run this program with --record, and give the reason in the commit \
             message.",
            above.join(", ")
        );
    }
    Ok(above.is_empty())
}
