//! The commands and their flags.

use std::{
    error::Error,
    ffi::OsString,
    fmt::Display,
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    time::Duration,
};

use clap::{
    Arg, ArgAction, ArgMatches, Command,
    builder::{OsStringValueParser, TypedValueParser},
    value_parser,
};
use raft_actor_client::{Address, ClientError, HttpClient, is_blank, parse_list, parse_path};
use raft_net_http::{
    cannot_start,
    run::EXIT_REFUSED,
    settings::{self, Sources, command_with_settings},
};
use raftctl::{
    Failure,
    internal::{
        Printable,
        dev::{self, Plan},
        wants_json,
    },
};

use crate::{
    client::{self, Get},
    logs,
    settings::{Settings, definitions},
    sharded,
};

/// The timeout for each node that a command asks.
const TIMEOUT: Duration = Duration::from_secs(6);

/// The nodes of the command `cluster`.
const DEFAULT_NODES: &str = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003";

/// Runs the command in `arguments` and returns the exit code of the process. `serve` runs a node.
pub fn run(
    arguments: impl IntoIterator<Item = OsString>,
    serve: impl AsyncFnOnce(&Settings) -> Result<ExitCode, Box<dyn Error>>,
) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let matches = match command_line().try_get_matches_from(&arguments) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() && wants_json(&arguments) => {
            return refuse(Failure::Usage(error).to_json());
        }
        Err(error) => {
            // clap reports `--help` and `--version` as errors, but they are successes.
            let refused = error.use_stderr();
            let _ = error.print();
            return if refused { ExitCode::from(EXIT_REFUSED) } else { ExitCode::SUCCESS };
        }
    };
    match matches.subcommand() {
        Some(("serve", flags)) => run_serve(flags, serve),
        Some(("cluster", flags)) => run_cluster(flags, &["serve"]),
        Some(("serve-sharded", flags)) => {
            let [groups, shards] = sharding(flags);
            run_serve(flags, async |settings| sharded::serve(settings, groups, shards).await)
        }
        Some(("sharded", flags)) => {
            let [groups, shards] = sharding(flags).map(|count| count.to_string());
            run_cluster(flags, &["serve-sharded", "--groups", &groups, "--shards", &shards])
        }
        Some(("check-config", flags)) => check_config(flags),
        Some(("print-config", flags)) => print_config(flags),
        Some((command, flags)) => run_client(command, flags),
        None => ExitCode::from(EXIT_REFUSED),
    }
}

fn with_settings(command: Command) -> Command {
    command_with_settings(command, &definitions())
}

/// All commands.
pub fn command_line() -> Command {
    Command::new("example-app")
        .about("A replicated key-value store with etcd's v3 JSON API")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(with_settings(Command::new("serve").about("Run one node")).after_help(
            "Exit codes: 0 after a clean shutdown, 1 if the node could not start, 70 after a fatal error, 75 \
                 if the port is in use or the shutdown timed out",
        ))
        .subcommand(dev::command(
            Command::new("cluster")
                .about("Run a local cluster, one process per node, and restart nodes that exit"),
        ))
        .subcommand(dev::command(with_sharding(
            Command::new("sharded").about("Run a local cluster of a store with several Raft groups"),
        )))
        .subcommand(with_settings(with_sharding(
            Command::new("serve-sharded").about("Run one node of a store with several Raft groups"),
        )))
        .subcommand(with_settings(
            Command::new("check-config").about("Check the configuration and list every problem"),
        ))
        .subcommand(
            with_settings(Command::new("print-config").about("Print every setting and where it was set"))
                .arg(switch("reference", "Print a configuration file that explains every setting")),
        )
        .subcommand(
            with_nodes(Command::new("get").about("Read a key, or all keys with a prefix"))
                .arg(Arg::new("key").required(true).help("Key to read"))
                .arg(switch("prefix", "Read all keys that start with KEY"))
                .arg(switch("serializable", "Read the local state of the contacted node, which may be stale"))
                .arg(number("limit", "0", "Maximum number of keys to return. 0 means no limit"))
                .arg(number("revision", "0", "Revision to read. 0 means the latest one")),
        )
        .subcommand(
            with_nodes(Command::new("put").about("Set a key"))
                .arg(Arg::new("key").required(true).help("Key to set"))
                .arg(Arg::new("value").required(true).allow_hyphen_values(true).help("New value")),
        )
        .subcommand(
            with_nodes(Command::new("del").about("Delete a key, or all keys with a prefix"))
                .arg(Arg::new("key").required(true).help("Key to delete"))
                .arg(switch("prefix", "Delete all keys that start with KEY")),
        )
        .subcommand(
            with_nodes(Command::new("compact").about("Discard the history before a revision")).arg(
                Arg::new("revision")
                    .required(true)
                    .value_parser(value_parser!(i64))
                    .help("Oldest revision to keep"),
            ),
        )
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn number(name: &'static str, default: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).default_value(default).value_parser(value_parser!(i64)).help(help)
}

fn with_sharding(command: Command) -> Command {
    let up_to = |max| value_parser!(u32).range(1..=max);
    command
        .arg(number("groups", "8", "Number of data groups in a new cluster").value_parser(up_to(1024)))
        .arg(number("shards", "256", "Number of shards in a new cluster").value_parser(up_to(4096)))
}

fn sharding(flags: &ArgMatches) -> [u32; 2] {
    ["groups", "shards"].map(|name| flags.get_one(name).copied().unwrap_or_default())
}

fn with_nodes(command: Command) -> Command {
    command
        .arg(
            Arg::new("node")
                .long("node")
                .value_name("URL")
                .value_delimiter(',')
                .default_value(DEFAULT_NODES)
                .help("Addresses of the nodes, as host:port,host:port. If one fails, the next is used"),
        )
        .arg(
            Arg::new("certs")
                .long("certs")
                .value_name("FOLDER")
                .value_parser(OsStringValueParser::new().map(PathBuf::from))
                .help("Directory with your certificate, such as certs/client, if the nodes use TLS"),
        )
        .arg(switch("json", "Print JSON"))
}

fn sources(flags: &ArgMatches) -> Sources {
    Sources::from_matches(flags, &definitions())
}

fn load(flags: &ArgMatches) -> Result<Settings, settings::SettingsError> {
    let sources: Sources = sources(flags);
    sources.warnings(&definitions()).into_iter().for_each(logs::print_error);
    Settings::read(&sources)
}

fn run_serve(
    flags: &ArgMatches,
    serve: impl AsyncFnOnce(&Settings) -> Result<ExitCode, Box<dyn Error>>,
) -> ExitCode {
    let _early_exit = raft_net_http::run::exit_on_early_signal();
    let settings = match load(flags) {
        Ok(settings) => settings,
        Err(error) => {
            logs::print_error(&error);
            return ExitCode::from(error.exit_code());
        }
    };
    logs::start(settings.node.node_id, &settings.log);
    actix_web::rt::System::new().block_on(serve(&settings)).unwrap_or_else(cannot_start)
}

fn check_config(flags: &ArgMatches) -> ExitCode {
    match load(flags).and_then(|settings| settings.check().map(|()| settings)) {
        Ok(settings) => say(format!("the configuration of node {} is valid\n", settings.node.node_id)),
        Err(error) => refuse(error),
    }
}

fn print_config(flags: &ArgMatches) -> ExitCode {
    if flags.get_flag("reference") {
        return say(settings::reference(&definitions()));
    }
    match sources(flags).describe(&definitions()) {
        Ok(text) => say(text),
        Err(error) => refuse(error),
    }
}

/// Runs several nodes of this program on this machine.
fn run_cluster(flags: &ArgMatches, arguments: &[&str]) -> ExitCode {
    let run = std::env::current_exe().map_err(|error| Failure::Refused(error.to_string()));
    let run = run.and_then(|program| {
        let command = [program.into()].into_iter().chain(arguments.iter().map(OsString::from));
        dev::run(&Plan::new(flags, command.collect()))
    });
    run.map_or_else(refuse, |()| ExitCode::SUCCESS)
}

fn run_client(command: &str, flags: &ArgMatches) -> ExitCode {
    match client_for(nodes(flags), flags) {
        Ok(client) => finish(flags, ask(&client, command, flags).map_err(Box::from)),
        Err(error) => finish(flags, Err(error)),
    }
}

/// Prints the output or the error of a command. With `--json`, the error is JSON, too.
fn finish(flags: &ArgMatches, output: Result<String, Box<dyn Error>>) -> ExitCode {
    let as_json: bool = flags.get_flag("json");
    let failure: Failure = match output.map(|text| print(&text)) {
        Ok(Ok(())) => return ExitCode::SUCCESS,
        Ok(Err(error)) => Failure::Output(error),
        Err(error) if !as_json => return refuse(error),
        Err(error) => match error.downcast::<ClientError>() {
            Ok(error) => Failure::Client(*error),
            Err(error) => Failure::Refused(error.to_string()),
        },
    };
    if as_json { refuse(failure.to_json()) } else { refuse(failure) }
}

/// Returns the addresses in `--node`, or the default if the option is blank.
fn nodes(flags: &ArgMatches) -> Vec<String> {
    // clap has already split the text at commas, also inside quotes and brackets.
    let parts: Vec<&str> =
        flags.get_many::<String>("node").into_iter().flatten().map(String::as_str).collect();
    let nodes: Vec<String> = parse_list(&parts.join(","));
    if nodes.is_empty() { parse_list(DEFAULT_NODES) } else { nodes }
}

/// Returns a client for `nodes`, with the certificate from the flags.
fn client_for(nodes: Vec<String>, flags: &ArgMatches) -> Result<HttpClient, Box<dyn Error>> {
    for node in &nodes {
        Address::parse_endpoint(node).map_err(|error| format!("--node: {error}"))?;
    }
    let client = HttpClient::new(nodes, TIMEOUT);
    match flags.get_one::<PathBuf>("certs").filter(|folder| !folder.to_str().is_some_and(is_blank)) {
        Some(folder) => {
            Ok(client.with_certificates(&parse_path(folder).map_err(|error| format!("--certs: {error}"))?)?)
        }
        None => Ok(client),
    }
}

fn refuse(error: impl Display) -> ExitCode {
    logs::print_error(error);
    ExitCode::from(EXIT_REFUSED)
}

fn ask(client: &HttpClient, command: &str, flags: &ArgMatches) -> Result<String, ClientError> {
    let text = |name| flags.get_one::<String>(name).cloned().unwrap_or_default();
    let number = |name| flags.get_one::<i64>(name).copied().unwrap_or_default();
    let as_json = flags.get_flag("json");
    match command {
        "get" => {
            let get = Get {
                key: text("key"),
                prefix: flags.get_flag("prefix"),
                limit: number("limit"),
                revision: number("revision"),
                serializable: flags.get_flag("serializable"),
            };
            client::get(client, &get, as_json)
        }
        "put" => client::put(client, &text("key"), &text("value"), as_json),
        "del" => client::delete(client, &text("key"), flags.get_flag("prefix"), as_json),
        _ => client::compact(client, number("revision"), as_json),
    }
}

fn say(text: String) -> ExitCode {
    print(&text).map_or_else(|error| refuse(Failure::Output(error)), |()| ExitCode::SUCCESS)
}

/// Writes to standard output. The reader of the pipe may have exited, as `head` does. That is not an error.
fn print(text: &str) -> io::Result<()> {
    match Printable::new(io::stdout()).write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_valid() {
        command_line().debug_assert();
    }

    #[test]
    fn every_setting_has_an_option() {
        let matches = command_line()
            .try_get_matches_from(["example-app", "serve", "--node-id", "4", "--heartbeat-interval-ms", "20"])
            .expect("both are options");
        let (_, flags) = matches.subcommand().expect("there is one");
        let flags = sources(flags).flags;
        assert_eq!((flags["node_id"].as_str(), flags["heartbeat_interval_ms"].as_str()), ("4", "20"));
    }
}
