//! The command `token new`, and the token of the caller.

use std::{io::Write, path::Path};

use clap::{Arg, ArgMatches, Command, value_parser};
use raft_actor_client::{CallerRole, tokens};

use crate::{Failure, status::print_json};

pub(crate) fn command() -> Command {
    let role = Arg::new("role").long("role").value_name("ROLE").required(true);
    let role = role.value_parser(value_parser!(CallerRole));
    Command::new("token")
        .about("Create a token for a caller without a certificate")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(
            Command::new("new")
                .about("Print a new token, and the line with which the nodes recognize it")
                .arg(role.help("What the caller may do: operator, client or viewer")),
        )
}

pub(crate) fn create(flags: &ArgMatches, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let role = flags.subcommand().and_then(|(_, flags)| flags.get_one("role").copied());
    let (token, line) = tokens::create(role.unwrap_or(CallerRole::Viewer)).map_err(Failure::Refused)?;
    if json {
        return print_json(&serde_json::json!({ "token": token, "line": line }), out);
    }
    writeln!(out, "Token, which only the caller may know:\n{token}\n")?;
    writeln!(out, "Line for the file in the setting `tokens` of every node:\n{line}")?;
    Ok(())
}

/// Reads the token of the caller from a file.
pub(crate) fn read(file: &Path) -> Result<String, Failure> {
    tokens::read(file).map_err(|error| Failure::Refused(error.to_string()))
}
