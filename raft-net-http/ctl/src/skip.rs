//! The command `skip`.

use std::io::Write;

use clap::{Arg, ArgMatches, Command};
use raft_actor::types::LogIndex;
use raft_actor_client::Operator;

use crate::{Failure, flags::integer, status::print_json};

pub(crate) fn command() -> Command {
    let index = Arg::new("index").required(true).value_parser(integer::<u64>(1..=u64::MAX));
    Command::new("skip")
        .about("Discard a command on which the application has failed, if `health` advises it")
        .after_help(
            "A stopped node, or an earlier run of any node, may have applied the command and answered its \
             client. That write is then lost, as are identical commands of the minute after it.",
        )
        .arg(index.help("Log index of the command"))
}

pub(crate) fn run(
    operator: &Operator,
    flags: &ArgMatches,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let skipped = operator.skip_command(LogIndex(flags.get_one("index").copied().unwrap_or_default()))?;
    if json {
        return print_json(&skipped, out);
    }
    Ok(writeln!(out, "the cluster has skipped the command at index {}", skipped.index)?)
}
