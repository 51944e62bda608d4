//! The command `token new`.

use std::io::Write;

use clap::{Arg, ArgMatches, Command, value_parser};
use raft_actor_client::{CallerRole, tokens};

use crate::{Failure, flags::parent, status::print_json};

pub(crate) fn command() -> Command {
    let role = Arg::new("role").long("role").value_name("ROLE").required(true);
    let role = role.value_parser(value_parser!(CallerRole));
    parent("token", "Create a token for a caller without a certificate").subcommand(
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
