//! The commands `write` and `query`, which use the application itself.

use std::{io::Write, path::PathBuf};

use clap::{Arg, ArgMatches, Command};
use raft_actor_client::{Operator, tokens};
use serde_json::Value;

use crate::{
    Failure,
    flags::{any_path, optional_path},
    status::print_json,
};

const LOGIN_VARIABLE: &str = "RAFTCTL_LOGIN_FILE";

pub(crate) fn commands() -> [Command; 2] {
    let parse = |text: &str| serde_json::from_str::<Value>(text).map_err(|error| error.to_string());
    let argument = |name| Arg::new(name).required(true).value_parser(parse);
    let login = Arg::new("login-file").long("login-file").env(LOGIN_VARIABLE).hide_env_values(true);
    let login = login
        .value_name("FILE")
        .value_parser(any_path())
        .help("File with your token, if the program has a login");
    [
        Command::new("write")
            .about("Send a command to the application, and print its output")
            .arg(argument("command").help("Command of the application, as JSON"))
            .arg(&login),
        Command::new("query")
            .about("Send a query to the application, and print the answer")
            .arg(argument("query").help("Query of the application, as JSON"))
            .arg(&login),
    ]
}

pub(crate) fn run(
    operator: &Operator,
    command: &str,
    flags: &ArgMatches,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let value = |name| flags.get_one::<Value>(name).unwrap_or(&Value::Null);
    let login = optional_path(flags, "login-file", LOGIN_VARIABLE)?.map(current_token).transpose()?;
    let answer = match (command, login) {
        ("write", Some(token)) => operator.write_with_login(&token, value("command"))?,
        ("write", None) => operator.write(value("command"))?,
        (_, Some(token)) => operator.query_with_login(&token, value("query"))?,
        (_, None) => operator.query(value("query"))?,
    };
    print_json(&answer, out)
}

/// A pipe has its token only once, and a file is empty for a moment while its token is refreshed.
fn current_token(file: PathBuf) -> Result<impl Fn() -> String, Failure> {
    let first = tokens::read(&file).map_err(|error| Failure::Refused(error.to_string()))?;
    Ok(move || file.is_file().then(|| tokens::read(&file).ok()).flatten().unwrap_or_else(|| first.clone()))
}
