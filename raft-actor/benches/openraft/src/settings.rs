//! The command line options.

use std::{path::PathBuf, time::Duration};

use crate::variant::Variant;

pub(crate) const USAGE: &str = "\
Compares the write throughput of raft-actor and openraft.
Three nodes run in one process, with all data in memory.

  --clients 1,64,256   Numbers of clients. Default: 1,64,256,1024,4096
  --payload 0          Size of a command in bytes. Default: 0
  --rounds 5           Runs of each implementation for each number of clients. Default: 5
  --seconds 1          Measured time of each run. Default: 1
  --warm-up 0.5        Seconds before the measured time. Default: 0.5
  --only actix         Run only implementations whose name contains this text. Without openraft, the ratios
                       compare the variants of raft-actor
  --json FILE          Also write the results to FILE
  --help               Print this help
";

/// Approximately the default maximum size of a command in raft-actor.
const PAYLOAD_MAX: usize = (2 << 20) - 16;

/// The settings of the benchmark.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) clients: Vec<usize>,
    /// The size of a command in bytes.
    pub(crate) payload: usize,
    pub(crate) rounds: usize,
    pub(crate) measured: Duration,
    pub(crate) warm_up: Duration,
    pub(crate) variants: Vec<Variant>,
    pub(crate) json: Option<PathBuf>,
    pub(crate) help: bool,
}

impl Settings {
    /// Parses the arguments, without the program's name.
    pub(crate) fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Settings, String> {
        let mut settings = Settings {
            clients: vec![1, 64, 256, 1024, 4096],
            payload: 0,
            rounds: 5,
            measured: Duration::from_secs(1),
            warm_up: Duration::from_millis(500),
            variants: Variant::ALL.to_vec(),
            json: None,
            help: false,
        };
        while let Some(flag) = arguments.next() {
            if flag == "--help" {
                settings.help = true;
                return Ok(settings);
            }
            // `cargo bench` adds this argument.
            if flag == "--bench" {
                continue;
            }
            let value = arguments.next().ok_or_else(|| format!("{flag} needs a value"))?;
            match flag.as_str() {
                "--clients" => {
                    let clients = value.split(',').map(|number| positive(&flag, number));
                    settings.clients = clients.collect::<Result<_, _>>()?;
                }
                "--payload" => settings.payload = bytes(&flag, &value)?,
                "--rounds" => settings.rounds = positive(&flag, &value)?,
                "--seconds" => settings.measured = seconds(&flag, &value)?,
                "--warm-up" => settings.warm_up = seconds(&flag, &value)?,
                "--only" => settings.variants.retain(|variant| variant.name().contains(&value)),
                "--json" => settings.json = Some(value.into()),
                _ => return Err(format!("unknown option {flag}")),
            }
        }
        if settings.variants.is_empty() {
            let names = Variant::ALL.map(Variant::name).join("; ");
            return Err(format!("--only matches no implementation; there are: {names}"));
        }
        Ok(settings)
    }
}

fn positive(flag: &str, text: &str) -> Result<usize, String> {
    let number = text.trim().parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| format!("{flag}: {text:?} is not a number above 0"))
}

fn bytes(flag: &str, text: &str) -> Result<usize, String> {
    let number = text.trim().parse().ok().filter(|number| *number <= PAYLOAD_MAX);
    number.ok_or_else(|| format!("{flag}: {text:?} is not a number of bytes up to {PAYLOAD_MAX}"))
}

fn seconds(flag: &str, text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|seconds| *seconds > 0.0);
    let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.ok_or_else(|| format!("{flag}: {text:?} is not a number of seconds above 0"))
}

#[cfg(test)]
mod tests {
    use super::Settings;

    fn parse(line: &str) -> Result<Settings, String> {
        Settings::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn options_change_the_settings() {
        let settings = parse("--clients 2,3 --payload 256 --rounds 7 --seconds 0.25 --only actix")
            .expect("the options are valid");
        assert_eq!(settings.clients, [2, 3]);
        assert_eq!((settings.payload, settings.rounds), (256, 7));
        assert_eq!(settings.measured.as_millis(), 250);
        assert!(settings.variants.iter().all(|variant| variant.name().contains("actix")));
        assert_eq!(settings.variants.len(), 2);
    }

    #[test]
    fn errors_contain_the_name_of_the_option() {
        for invalid in [
            "--payload 9999999",
            "--clients 0",
            "--clients x",
            "--rounds",
            "--seconds -1",
            "--seconds inf",
            "--speed 9",
        ] {
            let error = parse(invalid).expect_err(invalid);
            let flag = invalid.split_whitespace().next().unwrap_or_default();
            assert!(error.contains(flag), "{invalid}: {error}");
        }
        assert!(parse("--only unknown").is_err_and(|error| error.contains("openraft, tokio, 1 thread")));
    }
}
