//! Summarizes the rounds of a benchmark in Markdown.

use std::time::Duration;

/// The label of each row, and its value in one round.
pub type Figures = Vec<(String, f64)>;

/// Prints a column for each variant, and its ratio to the first. `results` has the rounds of each variant.
pub fn print(variants: &[String], results: &[Vec<Figures>]) {
    let ratios = String::from_iter(variants[1..].iter().map(|name| format!(" {name} / {} |", variants[0])));
    println!("| | {} |{ratios}\n|{}", variants.join(" | "), "---|".repeat(2 * variants.len()));
    for (row, (label, _)) in results[0][0].iter().enumerate() {
        let values = |variant: usize| results[variant].iter().map(move |round| round[row].1);
        let ratios = |variant: usize| values(variant).zip(values(0)).map(|(value, first)| value / first);
        let cells = (0..variants.len()).map(|variant| spread(values(variant).collect()));
        let cells = cells.chain((1..variants.len()).map(|variant| spread(ratios(variant).collect())));
        println!("| {label} | {} |", Vec::from_iter(cells).join(" | "));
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
