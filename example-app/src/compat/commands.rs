//! Hidden flags and subcommands.

use std::{
    env,
    ffi::OsString,
    io,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{self, ExitCode},
    time::Duration,
};

use clap::{Arg, ArgMatches, Command, value_parser};
use raft_actor_client::{is_variable_on, parse_duration_in};
use raft_net_http::run::EXIT_WITH_PARENT;
use raftctl::dev::Plan;

use super::{client, event_printer, recover, settings};
use crate::commands::{finish, switch, with_nodes};

/// The distance between the ports of two nodes with `--base-port`.
const PORT_STEP: u16 = 10;

/// Adds the old subcommands, and the old flags of `serve` and `cluster`.
pub(crate) fn with_aliases(root: Command) -> Command {
    let base_port =
        Arg::new("base-port").long("base-port").value_parser(value_parser!(u16).range(1..=65_000));
    let files = Arg::new("file").required(true).num_args(1..).value_parser(value_parser!(PathBuf));
    let subcommands = [
        with_nodes(deprecated("status", "raftctl status")),
        with_nodes(deprecated("events", "raftctl watch")),
        with_nodes(deprecated("snapshot", "raftctl snapshot")),
        with_nodes(deprecated("transfer", "raftctl leader move")).arg(id().required(false)),
        member_command(),
        deprecated("trace", "raftctl trace").arg(files).arg(switch("json", "Print JSON")),
        recover::with_flags(deprecated("recover", "raft-storage recover")),
    ];
    root.mut_subcommands(|command| match command.get_name() {
        "serve" => command.arg(switch("exit-with-parent", "").hide(true)),
        "cluster" => command.arg(base_port.clone().conflicts_with("port").hide(true)),
        _ => command,
    })
    .subcommands(subcommands.map(|command| command.hide(true)))
}

pub(crate) fn with_setting_aliases(command: Command) -> Command {
    let names = settings::definitions().into_iter().map(|setting| setting.name);
    command.args(names.map(|name| Arg::new(name).long(name.replace('_', "-")).hide(true)))
}

/// Adds `--endpoints` and `--timeout` to a command that has `--node`.
pub(crate) fn with_client_aliases(command: Command) -> Command {
    command
        .mut_arg("node", |node| node.alias("endpoints"))
        .arg(Arg::new("timeout").long("timeout").value_parser(seconds).hide(true))
}

fn seconds(text: &str) -> Result<u64, String> {
    match parse_duration_in(text, Duration::from_secs(1)).map_err(|error| error.to_string())? {
        0 => Err("it must be at least 1 second".to_owned()),
        seconds => Ok(seconds),
    }
}

fn deprecated(name: &'static str, replacement: &str) -> Command {
    Command::new(name).about(format!("Deprecated: use `{replacement}`"))
}

fn id() -> Arg {
    Arg::new("id").required(true).value_parser(value_parser!(u64).range(1..))
}

fn member_command() -> Command {
    let address = || Arg::new("address").required(true);
    let kinds =
        [switch("learner", "Add the node as a learner"), switch("witness", "Add the node as a witness")];
    let priority = Arg::new("priority").required(true).value_parser(value_parser!(u8));
    let subcommands = [
        deprecated("list", "raftctl status"),
        deprecated("add", "raftctl member add").args([id(), address()]).args(kinds),
        deprecated("priority", "raftctl member priority").args([id(), priority]),
        deprecated("promote", "raftctl member promote").arg(id()),
        deprecated("remove", "raftctl member remove").arg(id()),
        deprecated("update", "raftctl member move").args([id(), address()]),
    ];
    deprecated("member", "raftctl member")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(subcommands.map(with_nodes))
}

pub(crate) fn timeout(flags: &ArgMatches) -> Option<Duration> {
    // A longer timeout could overflow the deadline.
    flags.get_one::<u64>("timeout").map(|seconds| Duration::from_secs((*seconds).min(u32::MAX.into())))
}

pub(crate) fn apply_base_port(plan: Plan, flags: &ArgMatches) -> Plan {
    match flags.try_get_one("base-port") {
        Ok(Some(port)) => plan.with_ports(*port, PORT_STEP),
        _ => plan,
    }
}

/// Runs an old subcommand. Returns `None` for a current one.
pub(crate) fn run(matches: &ArgMatches) -> Option<ExitCode> {
    let (command, flags) = matches.subcommand()?;
    let output = match command {
        "serve" if flags.get_flag("exit-with-parent") && !is_variable_on(EXIT_WITH_PARENT) => {
            let error = exec_with_variable();
            Err(format!("cannot apply --exit-with-parent: {error}; set {EXIT_WITH_PARENT}=1 instead").into())
        }
        "status" => client::status(flags),
        "snapshot" => client::snapshot(flags),
        "transfer" => client::transfer(flags),
        "member" => flags.subcommand().map(|(command, flags)| client::member(command, flags))?,
        "events" => event_printer::run(flags).map(|()| String::new()),
        "recover" => recover::run(flags),
        "trace" => return Some(trace(flags)),
        _ => return None,
    };
    Some(finish(flags, output))
}

/// Sets [`EXIT_WITH_PARENT`] through `exec`, because `env::set_var` is unsafe. The process keeps its id and
/// its standard input.
fn exec_with_variable() -> io::Error {
    let exec = |program| {
        process::Command::new(program).args(env::args_os().skip(1)).env(EXIT_WITH_PARENT, "1").exec()
    };
    env::current_exe().map_or_else(|error| error, exec)
}

fn trace(flags: &ArgMatches) -> ExitCode {
    let words =
        ["raftctl", "trace"].into_iter().chain(flags.get_flag("json").then_some("--json")).chain(["--"]);
    let files = flags.get_many::<PathBuf>("file").into_iter().flatten().map(OsString::from);
    raftctl::main(words.map(OsString::from).chain(files))
}
