//! Common functions that SQLite has only with compile options. A library can't pass those to its build.

use rusqlite::{
    Connection, Result,
    functions::{Aggregate, Context, FunctionFlags},
    types::Value,
};

pub(super) fn add_to(database: &Connection) -> Result<()> {
    let flags: FunctionFlags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    for (name, round) in [("floor", f64::floor as fn(f64) -> f64), ("ceil", f64::ceil)] {
        database.create_scalar_function(name, 1, flags, move |call| match call.get(0)? {
            kept @ (Value::Null | Value::Integer(_)) => Ok(kept),
            _ => Ok(Value::Real(round(call.get(0)?))),
        })?;
    }
    database.create_aggregate_function("median", 1, flags, Median)
}

/// Ignores nulls, and fails for a text.
struct Median;

impl Aggregate<Vec<f64>, Option<f64>> for Median {
    fn init(&self, _: &mut Context<'_>) -> Result<Vec<f64>> {
        Ok(Vec::new())
    }

    fn step(&self, call: &mut Context<'_>, values: &mut Vec<f64>) -> Result<()> {
        call.get::<Option<f64>>(0).map(|value| values.extend(value))
    }

    fn finalize(&self, _: &mut Context<'_>, values: Option<Vec<f64>>) -> Result<Option<f64>> {
        let Some(mut values) = values.filter(|it| !it.is_empty()) else { return Ok(None) };
        values.sort_unstable_by(f64::total_cmp);
        Ok(Some(values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])))
    }
}
