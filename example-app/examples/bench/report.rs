//! Summarizes the rounds as medians and ranges, in a human-readable table and in JSON.

use std::{fs, path::Path};

use serde::{Deserialize, Serialize};

use crate::{Failure, nodes::System};

/// The measurements of one system at one point in one round.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub(crate) point: String,
    pub(crate) system: System,
    pub(crate) round: u64,
    /// The name of each figure, including its unit, and its value.
    pub(crate) figures: Vec<(String, f64)>,
}

/// All samples.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    samples: Vec<Sample>,
}

/// The sorted values of several rounds. Prints as the median, the minimum and the maximum.
pub(crate) struct Spread(Vec<f64>);

impl Spread {
    fn of(mut rounds: Vec<f64>) -> Spread {
        rounds.sort_by(f64::total_cmp);
        Spread(rounds)
    }

    /// Returns `None` if there are no values.
    pub(crate) fn of_any(rounds: Vec<f64>) -> Option<Spread> {
        (!rounds.is_empty()).then(|| Spread::of(rounds))
    }

    pub(crate) fn median(&self) -> f64 {
        let middle = self.0.len() / 2;
        let lower = if self.0.len() % 2 == 1 { middle } else { middle.saturating_sub(1) };
        self.0.get(lower).zip(self.0.get(middle)).map_or(f64::NAN, |(one, other)| f64::midpoint(*one, *other))
    }
}

impl std::fmt::Display for Spread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (least, most) = (self.0.first().copied(), self.0.last().copied());
        let (least, most) = (least.unwrap_or(f64::NAN), most.unwrap_or(f64::NAN));
        let digits = if most >= 100.0 { 0 } else { 2 };
        write!(f, "{:.digits$} ({least:.digits$} to {most:.digits$})", self.median())
    }
}

impl Report {
    pub(crate) fn read(file: &Path) -> Result<Report, Failure> {
        let text = fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
        Ok(serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", file.display()))?)
    }

    pub(crate) fn write(&self, file: &Path) -> Result<(), Failure> {
        Ok(fs::write(file, serde_json::to_vec_pretty(self)?)?)
    }

    /// Returns the number of rounds in the report.
    pub(crate) fn rounds(&self) -> u64 {
        self.samples.iter().map(|sample| sample.round + 1).max().unwrap_or(0)
    }

    /// Adds a sample, and prints it.
    pub(crate) fn add(&mut self, sample: Sample) {
        let figures: Vec<String> =
            sample.figures.iter().map(|(name, value)| format!("{name} {value:.2}")).collect();
        let Sample { point, system, round, .. } = &sample;
        eprintln!("round {}, {point}, {}: {}", round + 1, system.name(), figures.join(", "));
        self.samples.push(sample);
    }

    /// Prints a table with one row for each figure of each point. It shows two systems, and the ratio.
    pub(crate) fn print(&self) {
        println!("\nMedian (minimum to maximum) of all rounds:");
        let has_tls = self.samples.iter().any(|sample| sample.system == System::Encrypted);
        let (one, other) =
            if has_tls { (System::Encrypted, System::Ours) } else { (System::Ours, System::Etcd) };
        let (first, second) = (one.name(), other.name());
        println!("{:<34} | {:<24} | {first:<26} | {second:<26} | {first} / {second}", "measurement", "unit");
        for (point, name) in self.rows() {
            let (ours, theirs) = (self.values(&point, one, &name), self.values(&point, other, &name));
            // A round can contain several samples, for example if the leader is killed several times. Compare
            // them in order.
            let pairs = ours.iter().zip(&theirs).filter(|(one, other)| one.0 == other.0);
            let ratios: Vec<f64> = pairs.map(|((_, ours), (_, theirs))| ours / theirs).collect();
            let show = |values: Vec<f64>| match values.is_empty() {
                true => String::new(),
                false => Spread::of(values).to_string(),
            };
            let column = |values: &[(u64, f64)]| show(values.iter().map(|(_, value)| *value).collect());
            println!(
                "{point:<34} | {name:<24} | {:<26} | {:<26} | {}",
                column(&ours),
                column(&theirs),
                show(ratios)
            );
        }
    }

    /// Returns the round and the value of a figure, for each sample of a system at a point.
    pub(crate) fn values(&self, point: &str, system: System, figure: &str) -> Vec<(u64, f64)> {
        let samples = self.samples.iter().filter(|sample| sample.point == point && sample.system == system);
        samples.filter_map(|sample| Some((sample.round, sample.figure(figure)?))).collect()
    }

    /// Returns the values of a figure in all samples.
    pub(crate) fn all(&self, figure: &str) -> Vec<f64> {
        self.samples.iter().filter_map(|sample| sample.figure(figure)).collect()
    }

    /// Returns all points, in the order in which they were added.
    pub(crate) fn points(&self) -> Vec<&str> {
        let mut points: Vec<&str> = Vec::new();
        for sample in &self.samples {
            if !points.contains(&sample.point.as_str()) {
                points.push(&sample.point);
            }
        }
        points
    }

    /// Returns all points and figures, in the order in which they were added.
    pub(crate) fn rows(&self) -> Vec<(String, String)> {
        let mut rows: Vec<(String, String)> = Vec::new();
        for point in self.points() {
            for sample in self.samples.iter().filter(|sample| sample.point == point) {
                for (name, _) in &sample.figures {
                    let row = (point.to_owned(), name.clone());
                    if !rows.contains(&row) {
                        rows.push(row);
                    }
                }
            }
        }
        rows
    }
}

impl Sample {
    fn figure(&self, name: &str) -> Option<f64> {
        self.figures.iter().find(|(found, _)| found == name).map(|(_, value)| *value)
    }
}
