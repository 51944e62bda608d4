//! Summarizes the rounds of a benchmark in Markdown.

use std::time::Duration;

/// The label of each row, and its value in one round.
pub type Figures = Vec<(String, f64)>;

/// Returns the label of the row with which to compare a row.
pub type Base = fn(&str) -> Option<&'static str>;

/// Prints a column for each variant, and its ratio to the first. `results` has the rounds of each variant.
/// With `base`, further columns have the ratio to another row.
pub fn print(variants: &[String], results: &[Vec<Figures>], base: Option<Base>) {
    let mut titles = variants.to_vec();
    titles.extend(variants[1..].iter().map(|name| format!("{name} / {}", variants[0])));
    if base.is_some() {
        titles.push("Base".into());
        titles.extend(variants.iter().map(|name| format!("{name} / base")));
    }
    println!("| | {} |\n|{}", titles.join(" | "), "---|".repeat(1 + titles.len()));
    let (rows, all) = (&results[0][0], 0..variants.len());
    let values = |variant: usize, row: usize| results[variant].iter().map(move |round| round[row].1);
    let ratios = |above: (usize, usize), below: (usize, usize)| {
        spread(values(above.0, above.1).zip(values(below.0, below.1)).map(|(a, b)| a / b).collect())
    };
    for (row, (label, _)) in rows.iter().enumerate() {
        let mut cells = Vec::from_iter(all.clone().map(|variant| spread(values(variant, row).collect())));
        cells.extend(all.clone().skip(1).map(|variant| ratios((variant, row), (0, row))));
        let base = base.and_then(|base| base(label)).filter(|base| base != label);
        if let Some(base) = rows.iter().position(|(label, _)| Some(label.as_str()) == base) {
            cells.push(rows[base].0.clone());
            cells.extend(all.clone().map(|variant| ratios((variant, row), (variant, base))));
        }
        cells.resize(titles.len(), String::new());
        println!("| {label} | {} |", cells.join(" | "));
    }
}

/// Returns the median and the range. It omits values that are not finite, such as a ratio to zero failures.
fn spread(mut values: Vec<f64>) -> String {
    values.retain(|value| value.is_finite());
    values.sort_by(f64::total_cmp);
    let Some(last) = values.len().checked_sub(1) else { return String::new() };
    let median = values[last / 2].midpoint(values[values.len() / 2]);
    let digits = if median < 10.0 { 2 } else { 0 };
    match last {
        0 => format!("{median:.digits$}"),
        _ => format!("{median:.digits$} ({:.digits$} to {:.digits$})", values[0], values[last]),
    }
}

/// Returns a percentile by nearest rank, in milliseconds. Without times, the result is NaN.
pub fn percentile(times: &mut [Duration], percent: usize) -> f64 {
    times.sort_unstable();
    let rank = (times.len() * percent).div_ceil(100);
    times.get(rank.saturating_sub(1)).copied().map_or(f64::NAN, milliseconds)
}

pub fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
