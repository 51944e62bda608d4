//! The commands and their options.

use std::{ffi::OsString, io::Write, path::PathBuf, time::Duration};

use clap::{Arg, ArgMatches, Command, value_parser};
use clap_complete::Shell;
use raft_actor::types::NodeId;
use raft_actor_client::{Operator, parse_duration};

use crate::{
    Failure, Printable, application, backup, certs, compare, dev,
    flags::{
        CERTS_VARIABLE, DEFAULT_NODES, NODE_VARIABLE, TOKEN_VARIABLE, any_path, endpoints, group, integer,
        optional_path, parent, path, switch,
    },
    init, leader, members, outbox, placement, recover, resize, rows, shards, skip, snapshot, status, tokens,
    trace, watch,
};

/// How long a command repeats a request that the cluster can't carry out yet.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the command in `arguments`, which begin with the name of the program.
///
/// # Errors
///
/// [`Failure::exit_code`] returns the exit code for each error.
pub fn run(arguments: impl IntoIterator<Item = OsString>, out: &mut dyn Write) -> Result<(), Failure> {
    let matches = command_line().try_get_matches_from(arguments)?;
    let Some((command, flags)) = matches.subcommand() else { return Ok(()) };
    let changes = matches!(
        (command, flags.subcommand_name()),
        ("init" | "member" | "resize" | "leader" | "skip" | "snapshot" | "purge" | "write" | "certs", _)
            | ("backup", Some("save"))
            | ("outbox", Some("skip"))
            | ("table", Some("set" | "delete"))
            | ("shard", Some("join" | "leave" | "move" | "balance" | "recover" | "restore"))
    );
    run_command(command, flags, &mut Printable::new(out)).map_err(|failure| match failure {
        // These commands print only after their change.
        Failure::Output(_) if changes => failure.after("the command may have taken effect"),
        _ => failure,
    })
}

fn run_command(command: &str, flags: &ArgMatches, out: &mut dyn Write) -> Result<(), Failure> {
    let json = flags.get_flag("json");
    match command {
        "certs" => return certs::create(flags, json, out),
        "token" => return tokens::create(flags, json, out),
        "dev" => {
            let program = flags.get_many::<OsString>("program").into_iter().flatten().cloned();
            return dev::run(&dev::Plan::new(flags, program.collect()).with_checks());
        }
        "trace" => return trace::print(flags.get_many::<PathBuf>("file").into_iter().flatten(), json, out),
        "completions" => {
            let shell = flags.get_one::<Shell>("shell").copied().unwrap_or(Shell::Bash);
            // `generate` panics if it can't write.
            let mut script: Vec<u8> = Vec::new();
            clap_complete::generate(shell, &mut command_line(), "raftctl", &mut script);
            return Ok(out.write_all(&script)?);
        }
        #[cfg(feature = "sql")]
        "sql" => return crate::sql::run(|| operator(flags, TIMEOUT), flags, json, out),
        "backup" => return backup::run(|| operator(flags, TIMEOUT), flags, json, out),
        _ => {}
    }
    let operator = operator(flags, TIMEOUT)?;
    match command {
        "init" => init::run(&self::operator(flags, 1080 * TIMEOUT)?, TIMEOUT, flags, json, out),
        "status" => status::show(&operator, json, out),
        "watch" => watch::watch(&operator, json, out),
        "health" => status::check(
            &operator,
            flags.get_one("wait").copied(),
            status::Demands {
                ignores_warnings: flags.get_flag("ignore-warnings"),
                needs_all_members: flags.get_flag("all-members"),
            },
            json,
            out,
        ),
        "shard" => match flags.subcommand() {
            Some((name @ ("spread" | "drain" | "rebuild"), own)) => {
                placement::run(&operator, name, own, json, out)
            }
            // Before it gives up a group, the node waits for each survivor of each group without a leader.
            Some(("recover", own)) => {
                recover::run(&operator, &self::operator(flags, 60 * TIMEOUT)?, own, json, out)
            }
            Some(("restore", own)) => recover::restore_missing(&operator, own, json, out),
            _ => shards::run(&operator, flags, json, out),
        },
        "resize" => resize::run((&operator, &operator_of_all_groups(flags, TIMEOUT)?), flags, json, out),
        "member" => members::run(&operator, flags, json, out),
        "leader" if flags.subcommand_name() == Some("balance") => {
            leader::balance(&operator, flags, json, out)
        }
        "leader" => {
            let to = flags.subcommand().and_then(|(_, flags)| flags.get_one::<u64>("id").copied());
            leader::transfer(&operator, to.map(NodeId), json, out)
        }
        "outbox" => outbox::run(&operator, flags, json, out),
        "table" => rows::run(&operator, flags, json, out),
        "skip" => skip::run(&operator, TIMEOUT, flags, json, out),
        // A snapshot of a large state takes minutes.
        "snapshot" => snapshot::take(&self::operator(flags, 60 * TIMEOUT)?, json, out),
        "purge" => snapshot::purge(&self::operator(flags, 1080 * TIMEOUT)?, json, out),
        "compare" => compare::run(&self::operator(flags, 60 * TIMEOUT)?, group(flags), json, out),
        _ => application::run(&operator, command, flags, out),
    }
}

/// Returns an operator with the certificate, the token and the group that the options name.
fn operator(flags: &ArgMatches, timeout: Duration) -> Result<Operator, Failure> {
    Ok(group(flags).into_iter().fold(operator_of_all_groups(flags, timeout)?, Operator::with_group))
}

fn operator_of_all_groups(flags: &ArgMatches, timeout: Duration) -> Result<Operator, Failure> {
    let mut operator = Operator::new(endpoints(flags)?, timeout).with_response_timeout(60 * TIMEOUT);
    if let Some(folder) = optional_path(flags, "certs", CERTS_VARIABLE)? {
        let with_certificates = operator.with_certificates(&folder);
        operator = with_certificates.map_err(|error| Failure::Refused(error.to_string()))?;
    }
    if let Some(file) = optional_path(flags, "token-file", TOKEN_VARIABLE)? {
        let token =
            raft_actor_client::tokens::read(&file).map_err(|error| Failure::Refused(error.to_string()))?;
        operator = operator.with_token(&token);
    }
    Ok(operator)
}

/// Returns the definition of all commands.
pub fn command_line() -> Command {
    let wait = Arg::new("wait").long("wait").value_name("TIME").value_parser(parse_duration);
    let shell = Arg::new("shell").required(true).value_parser(value_parser!(Shell));
    parent("raftctl", "Observe and control a cluster of raft-actor nodes")
        .version(env!("CARGO_PKG_VERSION"))
        .after_help(
            "Exit codes: 0 done, 1 refused, 2 wrong usage, 3 no node responds, 4 outcome unknown or \
             partly done, 10 the cluster is not healthy",
        )
        .args(connection_options())
        .arg(switch("json", "Print JSON").global(true))
        .subcommand(init::command())
        .subcommand(Command::new("status").about("Show the state of the cluster and of each node"))
        .subcommand(Command::new("watch").about("Print what happens on all nodes, such as an election"))
        .subcommand(
            Command::new("health")
                .about("Check that every group is writable with all its voters, and there is no alarm")
                .arg(switch("ignore-warnings", "Succeed despite warnings, such as an expiring certificate"))
                .arg(switch("all-members", "Also fail if a learner or a spare is down, or has a problem"))
                .arg(wait.help("Wait up to this long, such as 5m, for a healthy cluster without lent votes")),
        )
        .subcommand(member_command())
        .subcommand(resize::command())
        .subcommand(leader_command())
        .subcommand(shards::command().subcommands(placement::commands()).subcommands(recover::commands()))
        .subcommand(Command::new("snapshot").about("Take a snapshot on every node and shorten its log"))
        .subcommand(Command::new("purge").about("Remove deleted data from the files of every node"))
        .subcommand(Command::new("compare").about("Check that all replicas have the same state"))
        .subcommand(skip::command())
        .subcommand(outbox::command())
        .subcommand(rows::command())
        .subcommands([
            #[cfg(feature = "sql")]
            crate::sql::command(),
        ] as [Command; _])
        .subcommand(backup::command())
        .subcommands(application::commands())
        .subcommand(certs::command())
        .subcommand(tokens::command())
        .subcommand(dev::command(
            Command::new("dev").about("Run a local cluster of any program, and restart nodes that exit").arg(
                Arg::new("program")
                    .required(true)
                    .num_args(1..)
                    .last(true)
                    .value_parser(value_parser!(OsString))
                    .help("The program and its arguments. {node} stands for the id of each node"),
            ),
        ))
        .subcommand(
            Command::new("trace").about("Print traces from the setting `trace`, merged by time").arg(
                Arg::new("file")
                    .required(true)
                    .num_args(1..)
                    .value_parser(path())
                    .help("Trace files, one per node"),
            ),
        )
        .subcommand(
            Command::new("completions")
                .about("Print a script that completes commands in your shell")
                .arg(shell.help("Name of the shell")),
        )
}

/// Returns the options that say how to reach the cluster.
fn connection_options() -> [Arg; 4] {
    let option = |name: &'static str, variable: &'static str, value: &'static str| {
        Arg::new(name).long(name).env(variable).hide_env_values(true).global(true).value_name(value)
    };
    let node = option("node", NODE_VARIABLE, "URL").value_delimiter(',').default_value(DEFAULT_NODES).help(
        "Address of any node, as host:port. Separate several with commas: if one fails, the next is used",
    );
    let certs = option("certs", CERTS_VARIABLE, "FOLDER")
        .value_parser(any_path())
        .help("Directory with your certificate, such as certs/operator, if the nodes have certificates");
    let token = option("token-file", TOKEN_VARIABLE, "FILE")
        .value_parser(any_path())
        .help("File with your token, if the nodes have tokens");
    let group = Arg::new("raft-group")
        .long("group")
        .global(true)
        .value_name("ID")
        .value_parser(integer::<u32>(0..=u32::MAX.into()))
        .help(
            "Raft group, if the program has several. Without it, status, health, member and resize cover all",
        );
    [node, certs, token, group]
}

fn leader_command() -> Command {
    parent("leader", "Choose the leader")
        .subcommand(
            Command::new("move")
                .about("Transfer leadership to another node")
                .arg(id().required(false).help("New leader. Default: the most up-to-date voter")),
        )
        .subcommand(
            Command::new("balance").about("Spread the leaders of all Raft groups evenly over the nodes"),
        )
}

fn member_command() -> Command {
    let address = || Arg::new("address").required(true).help("Address for the other nodes, as host:port");
    parent("member", "Change the members of the cluster")
        .subcommand(
            Command::new("add")
                .about("Add a node, and wait until it is a voter. Start this node without data")
                .arg(id())
                .arg(address())
                .arg(switch("learner", "Add the node as a learner, which has no vote until you promote it"))
                .arg(
                    switch("witness", "Add the node as a witness, which votes, but has no state machine")
                        .conflicts_with("learner"),
                )
                .arg(switch("no-wait", "Return immediately. The node becomes a voter later")),
        )
        .subcommand(Command::new("promote").about("Turn a learner that has caught up into a voter").arg(id()))
        .subcommand(Command::new("demote").about("Turn a voter into a learner").args([id(), force()]))
        .subcommand(Command::new("remove").about("Remove a node from the cluster").args([id(), force()]))
        .subcommand(
            Command::new("replace")
                .about("Replace a node with a new one. Start the new node without data")
                .args([
                    id().help("Id of the old node"),
                    id().id("new").help("Id of the new node"),
                    address(),
                ]),
        )
        .subcommand(Command::new("move").about("Change the address of a node").arg(id()).arg(address()))
        .subcommand(Command::new("priority").about("Set the election priority of a node").arg(id()).arg(
            Arg::new("priority").required(true).value_parser(integer::<u8>(0..=255)).help(
                "0 to 255; 1 by default. The cluster prefers a leader with a high priority. A node with \
                     priority 0 never becomes the leader",
            ),
        ))
}

fn id() -> Arg {
    Arg::new("id").required(true).value_parser(integer::<u64>(1..=u64::MAX)).help("Id of the node")
}

fn force() -> Arg {
    switch("force", "Do it even if too few of the other voters seem to work")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_valid() {
        command_line().debug_assert();
    }

    #[test]
    fn a_time_has_a_unit() {
        let seconds = |text| {
            let flags = command_line().try_get_matches_from(["raftctl", "health", "--wait", text]).ok()?;
            flags.subcommand()?.1.get_one("wait").map(Duration::as_secs)
        };
        let valid = ["0s", "90s", "05m", "4294967295s", "71582789m", "1h"];
        assert_eq!(valid.map(seconds), [0, 90, 300, 4_294_967_295, 4_294_967_340, 3600].map(Some));
        assert_eq!(["60", "s", "", "99999999999999999999m"].map(seconds), [None; 4]);
    }
}
