//! Prints the results of `bench headline` as Markdown, with the hardware and the method.

use clap::ArgMatches;

use crate::{
    counters::{CALLS, SWITCHES},
    headline::{CONNECTIONS, ENDURANCE_POINT, FEW_CONNECTIONS_MAX, TLS_POINT, WRITERS, tls_seconds},
    http::VALUE_BYTES,
    idle, machine,
    nodes::{Stage, System, version},
    report::{Report, Spread},
    shards::number,
    template::SEATS,
    wrk::KEYS,
};

const RATE: &str = "per second";
const P99: &str = "p99 ms";
const CPU: &str = "us of CPU per request";
const NOT_MEASURED: &str = "not measured";

/// One series of samples: a point and a system.
type Series<'a> = (&'a str, System);

pub(crate) fn print(stage: &Stage, flags: &ArgMatches, report: &Report) {
    let seconds: u64 = number(flags, "seconds");
    println!("\n## Hardware and method\n\n{}", machine::describe(stage.directory()));
    println!(
        "Three nodes and the client share this machine. The nodes have default settings, every write is \
         durable, and values have {VALUE_BYTES} bytes.\nEach figure is the median of {} alternating rounds. \
         A ratio compares results of the same round, and its range is in parentheses.\nCPU time, context \
         switches and system calls are sums over the three nodes. `perf stat` counts the last two in a \
         separate run of 1 s.",
        report.rounds()
    );
    if let Some(others) = Spread::of_any(report.all("% CPU of other programs")) {
        println!("Other programs and kernel threads used {others} % of the CPU time.");
    }
    let variables = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    for name in variables.filter(|name| name.starts_with("RAFT_") || name.starts_with("ETCD_")) {
        println!("**The variable `{name}` is set, so the settings may differ from the defaults.**");
    }
    writes(report, seconds);
    tls(report, tls_seconds(seconds));
    groups(report, seconds + 1);
    for point in report.points() {
        if point.ends_with(idle::POINT) {
            println!(
                "\n## {point}\n\nThe data groups of the sharded store are empty, and stay idle for {} s. \
                 The first four figures are those of the largest node.\nA restart follows `kill -9`, and \
                 ends when `/readyz` succeeds: the node can serve a linearizable read in every group. That \
                 route can be 0.5 s late.",
                number(flags, "idle-seconds")
            );
            figures(report, point);
        } else if point == ENDURANCE_POINT {
            println!(
                "\n## Endurance\n\nIn one run, a client keeps {WRITERS} puts in flight to 64 groups for {} \
                 s. Then the node with the most leaders is killed, and finally all nodes.",
                number(flags, "endurance-seconds")
            );
            figures(report, point);
        }
    }
}

fn writes(report: &Report, seconds: u64) {
    let mut points: Vec<&str> = report.points();
    points.retain(|point| point.ends_with(" connections"));
    if points.is_empty() {
        return;
    }
    println!(
        "\n## Writes and reads, compared with etcd\n\n`wrk` sends requests to the leader for {seconds} s, \
         or {} s with more than {FEW_CONNECTIONS_MAX} connections. Reads are linearizable.\nThe example and \
         etcd ({}) receive the same puts to {} keys. The template confirms {SEATS} seats, with the value as \
         the customer, and keeps no history. Only the example sets `apply_inline`.\nEach run checks that \
         the leader has applied all acknowledged writes. Memory is the resident size of the largest node \
         after the run. The rows of a round share a cluster.",
        seconds + 1,
        version("etcd", "--version")
            .map_or("not installed".to_owned(), |it| it.replace("etcd Version: ", "")),
        rounded(KEYS as f64)
    );
    let systems: [System; 3] = [System::Ours, System::Template, System::Etcd];
    let label = |point: &str| {
        point.replace("put,", "Write |").replace("range,", "Read |").replace(" connections", "")
    };
    println!("\nRequests per second:");
    header(&["Request", "Connections", "Example", "Template", "etcd", "Example / etcd", "Template / etcd"]);
    for point in &points {
        let rates = systems.map(|system| median(report, (point, system), RATE));
        let ratios = [systems[0], systems[1]].map(|ours| ratio(report, (point, ours), (point, System::Etcd)));
        println!("| {} | {} | {} |", label(point), rates.join(" | "), ratios.join(" | "));
    }
    println!("\nEach cell shows example / template / etcd. The last three columns are per request:");
    let all = |point: &str, figure: &str| match systems.map(|system| median(report, (point, system), figure))
    {
        cells if cells.iter().all(|cell| cell == NOT_MEASURED) => NOT_MEASURED.to_owned(),
        cells => cells.join(" / "),
    };
    header(&[
        "Request",
        "Connections",
        "p99, ms",
        "Memory, MiB",
        "CPU time, µs",
        "Context switches",
        "System calls",
    ]);
    for point in &points {
        let cells = [P99, "MiB of the largest node", CPU, SWITCHES, CALLS].map(|figure| all(point, figure));
        println!("| {} | {} |", label(point), cells.join(" | "));
    }
}

fn tls(report: &Report, seconds: u64) {
    if !report.points().contains(&TLS_POINT) {
        return;
    }
    println!(
        "\n## TLS\n\n`wrk` writes to the example over {CONNECTIONS} connections for {seconds} s. With TLS, \
         the nodes use mTLS, and `wrk` uses TLS and a token. The time includes the handshakes of `wrk`."
    );
    let (plain, encrypted): (Series, Series) = ((TLS_POINT, System::Ours), (TLS_POINT, System::Encrypted));
    header(&["Encryption", "Writes per second", "Compared with no TLS", "p99, ms"]);
    let row = |name: &str, series: Series, ratio: &str| {
        println!("| {name} | {} | {ratio} | {} |", median(report, series, RATE), median(report, series, P99));
    };
    row("None", plain, "");
    row("TLS", encrypted, &ratio(report, encrypted, plain));
}

fn groups(report: &Report, seconds: u64) {
    let count = |point: &str| point.strip_suffix(" groups")?.parse::<u64>().ok();
    let mut points: Vec<(u64, &str)> =
        report.points().into_iter().filter_map(|point| Some((count(point)?, point))).collect();
    points.sort_unstable();
    let Some(&(fewest, first)) = points.first() else { return };
    println!(
        "\n## Several Raft groups\n\nA client keeps {WRITERS} puts in flight to the sharded store for \
         {seconds} s, and sends each to the leader of its shard. Each run checks that every put is applied \
         once.\nDisk writes are `write_bytes` in `/proc/PID/io`, which includes the preparation of new log \
         files."
    );
    header(&[
        "Data groups",
        "Puts per second",
        &format!("Compared with {fewest}"),
        "p99, ms",
        "Disk writes per put and node, bytes",
        "CPU time, µs",
        "Context switches",
        "System calls",
    ]);
    for (groups, point) in points {
        let series: Series = (point, System::Ours);
        let compared: String =
            if groups == fewest { String::new() } else { ratio(report, series, (first, System::Ours)) };
        let cells = [P99, "disk bytes per put and node", CPU, SWITCHES, CALLS]
            .map(|figure| median(report, series, figure));
        println!("| {groups} | {} | {compared} | {} |", median(report, series, RATE), cells.join(" | "));
    }
}

/// Prints one row for each figure of a point.
fn figures(report: &Report, point: &str) {
    header(&["Measurement", "Result"]);
    for (_, figure) in report.rows().into_iter().filter(|(found, _)| found == point) {
        println!("| {figure} | {} |", median(report, (point, System::Ours), &figure));
    }
}

fn header(columns: &[&str]) {
    println!("\n| {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len()));
}

fn median(report: &Report, (point, system): Series, figure: &str) -> String {
    let values: Vec<f64> = report.values(point, system, figure).into_iter().map(|(_, value)| value).collect();
    Spread::of_any(values).map_or(NOT_MEASURED.to_owned(), |spread| rounded(spread.median()))
}

/// Compares the throughput of two series within each round.
fn ratio(report: &Report, one: Series, other: Series) -> String {
    let others: Vec<(u64, f64)> = report.values(other.0, other.1, RATE);
    let divide = |(round, rate): (u64, f64)| Some(rate / others.iter().find(|other| other.0 == round)?.1);
    let ratios: Vec<f64> = report.values(one.0, one.1, RATE).into_iter().filter_map(divide).collect();
    Spread::of_any(ratios).map_or(NOT_MEASURED.to_owned(), |spread| spread.to_string())
}

/// Keeps at least two significant digits of ordinary figures, and separates thousands.
fn rounded(value: f64) -> String {
    if value < 10.0 && value.fract() != 0.0 {
        return format!("{value:.*}", if value < 1.0 { 2 } else { 1 });
    }
    let mut text: String = format!("{value:.0}");
    for position in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(position, ',');
    }
    text
}
