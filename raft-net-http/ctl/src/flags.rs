//! The arguments that several commands share.

use std::{env, ffi::OsString, fmt::Display, ops::RangeInclusive, path::PathBuf};

use clap::{
    Arg, ArgAction, ArgMatches, Command,
    builder::{OsStringValueParser, TypedValueParser, ValueParser},
    error::ErrorKind,
};
use raft_actor::types::{GroupId, NodeId};
use raft_actor_client::{Address, ParseError, is_blank, parse_integer, parse_list, parse_path};

use crate::Failure;

/// The nodes of `raftctl dev`.
pub(crate) const DEFAULT_NODES: &str = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003";

pub(crate) const NODE_VARIABLE: &str = "RAFTCTL_NODE";
pub(crate) const CERTS_VARIABLE: &str = "RAFTCTL_CERTS";
pub(crate) const TOKEN_VARIABLE: &str = "RAFTCTL_TOKEN_FILE";

pub(crate) fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// Returns the node that an argument names.
pub(crate) fn node(flags: &ArgMatches) -> NodeId {
    NodeId(flags.get_one::<u64>("id").copied().unwrap_or_default())
}

/// Returns the group that `--group` names.
pub(crate) fn group(flags: &ArgMatches) -> Option<GroupId> {
    flags.get_one("raft-group").copied().map(GroupId)
}

/// Parses a whole number within a range.
pub(crate) fn integer<T: TryFrom<u64> + Clone + Send + Sync + 'static>(
    range: RangeInclusive<u64>,
) -> ValueParser {
    ValueParser::new(move |text: &str| {
        let number: u64 = parse_integer(text).map_err(|error| error.to_string())?;
        let number: Option<T> = T::try_from(number).ok().filter(|_| range.contains(&number));
        number.ok_or_else(|| format!("it must be from {} to {}", range.start(), range.end()))
    })
}

/// Parses a path that must not be blank.
pub(crate) fn path() -> ValueParser {
    OsStringValueParser::new().try_map(parse_path).into()
}

/// Accepts every path, also a blank one. [`optional_path`] parses it.
pub(crate) fn any_path() -> ValueParser {
    OsStringValueParser::new().map(PathBuf::from).into()
}

/// Returns the path in an option. If the option is blank, its variable counts.
pub(crate) fn optional_path(
    flags: &ArgMatches,
    name: &str,
    variable: &str,
) -> Result<Option<PathBuf>, Failure> {
    let given: Option<OsString> = flags.get_one::<PathBuf>(name).map(OsString::from);
    let is_set = |path: &OsString| !path.to_str().is_some_and(is_blank);
    let path: Option<OsString> = given.into_iter().chain(env::var_os(variable)).find(is_set);
    path.map(parse_path).transpose().map_err(|error| invalid(&format!("--{name} or {variable}"), &error))
}

/// Returns the items of an option that takes a list.
pub(crate) fn list(flags: &ArgMatches, name: &str) -> Vec<String> {
    // clap has already split the text at commas, also inside quotes and brackets.
    let parts: Vec<&str> = flags.get_many::<String>(name).into_iter().flatten().map(String::as_str).collect();
    parse_list(&parts.join(","))
}

/// Returns the addresses in `--node`. If the option is blank, its variable counts, and then the default.
pub(crate) fn endpoints(flags: &ArgMatches) -> Result<Vec<String>, Failure> {
    let variable: OsString = env::var_os(NODE_VARIABLE).unwrap_or_default();
    let lists: [Vec<String>; 2] = [list(flags, "node"), parse_list(&variable.to_string_lossy())];
    let nodes: Vec<String> =
        lists.into_iter().find(|nodes| !nodes.is_empty()).unwrap_or_else(|| parse_list(DEFAULT_NODES));
    for node in &nodes {
        Address::parse_endpoint(node)
            .map_err(|error| invalid(&format!("--node or {NODE_VARIABLE}"), &error))?;
    }
    Ok(nodes)
}

/// Returns the ids in an option that names each node at most once.
pub(crate) fn node_ids(flags: &ArgMatches, name: &str) -> Result<Vec<NodeId>, Failure> {
    let refuse = |cause: String| invalid(&format!("--{name}"), &cause);
    let mut nodes: Vec<NodeId> = Vec::new();
    for item in list(flags, name) {
        match NodeId(parse_integer(&item).map_err(|error| refuse(error.to_string()))?) {
            NodeId(0) => return Err(refuse("node id 0 is reserved; number the nodes from 1".to_owned())),
            node if nodes.contains(&node) => return Err(refuse(format!("node {node} is named twice"))),
            node => nodes.push(node),
        }
    }
    Ok(nodes)
}

/// Returns the argument `address` as `host:port`, which nodes of every release accept.
pub(crate) fn member_address(flags: &ArgMatches) -> Result<String, Failure> {
    let Ok(Some(text)) = flags.try_get_one::<String>("address") else { return Ok(String::new()) };
    parse_member_address(flags, text)
}

/// Does the same for any text.
pub(crate) fn parse_member_address(flags: &ArgMatches, text: &str) -> Result<String, Failure> {
    let has_certificates: bool = optional_path(flags, "certs", CERTS_VARIABLE)?.is_some();
    let address: Result<Address, ParseError> =
        Address::parse(text).and_then(|address| address.with_certificates(has_certificates)?.for_member());
    address.map(|address| address.to_string()).map_err(|error| Failure::Refused(format!("address: {error}")))
}

pub(crate) fn invalid(name: &str, cause: &dyn Display) -> Failure {
    clap::Error::raw(ErrorKind::ValueValidation, format!("{name}: {cause}\n")).into()
}

/// Creates a command that only groups its subcommands.
pub(crate) fn parent(name: &'static str, about: &'static str) -> Command {
    Command::new(name).about(about).subcommand_required(true).arg_required_else_help(true)
}
