//! The command `certs new`.

use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    net::IpAddr,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use clap::{Arg, ArgAction, ArgMatches, Command, parser::ValueSource};
use raft_actor::types::{ClusterId, NodeId};
use raft_actor_client::{Address, certificates, parse_duration_in, parse_integer};
use serde_json::json;

use crate::{
    Failure,
    flags::{list, parent, path},
    status::print_json,
};

pub(crate) fn command() -> Command {
    let cluster = Arg::new("cluster").long("cluster").value_name("ID").value_parser(parse_integer);
    let node = Arg::new("node").long("node").value_name("ID=HOST").action(ArgAction::Append).required(true);
    let days = Arg::new("days").long("days").value_name("DAYS").default_value("3650");
    let days = days.value_parser(parse_days);
    let folder = Arg::new("folder").value_parser(path()).default_value("certs");
    parent("certs", "Create the certificates of a cluster").subcommand(
        Command::new("new")
            .about("Write a directory with certificates for the nodes, operators, clients and viewers")
            .arg(cluster.required(true).help("Id of the cluster, as in the setting `cluster_id`"))
            .arg(node.help("Id of a node, and its IP address or host name. Repeat this for each node"))
            .arg(days.help("How long the certificates are valid. The cluster stops when they expire"))
            .arg(folder.help("Where to write the folders. If it has an authority, it is used again")),
    )
}

fn parse_days(text: &str) -> Result<u32, String> {
    let days: u64 =
        parse_duration_in(text, Duration::from_secs(86_400)).map_err(|error| error.to_string())?;
    let days: Option<u32> = u32::try_from(days).ok().filter(|days| (1..=36_500).contains(days));
    days.ok_or_else(|| "it must be from 1 to 36500 days".to_owned())
}

pub(crate) fn create(flags: &ArgMatches, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let Some((_, flags)) = flags.subcommand() else { return Ok(()) };
    let cluster = ClusterId(flags.get_one::<u64>("cluster").copied().unwrap_or_default());
    let mut nodes: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for text in list(flags, "node") {
        let parts = text.split_once('=').and_then(|(id, host)| Some((parse_integer(id).ok()?, host)));
        let Some((id @ 1.., host)) = parts else {
            return Err(Failure::Refused(format!("{text:?} is not of the form id=host, such as 1=10.0.0.1")));
        };
        nodes.entry(NodeId(id)).or_default().push(host_of(host)?);
    }
    if nodes.is_empty() {
        return Err(Failure::Refused("--node is empty; write id=host, such as 1=10.0.0.1".to_owned()));
    }
    let folder = flags.get_one::<PathBuf>("folder").cloned().unwrap_or_default();
    let valid_for = 86_400 * Duration::from_secs(flags.get_one::<u32>("days").copied().unwrap_or(1).into());
    let before = contents(&folder);
    if matches!(folder.join("authority/ca.pem").try_exists(), Ok(false))
        && before.keys().any(|it| is_issued(it))
    {
        return Err(Failure::Refused(format!(
            "{} has certificates, but their CA is missing; put the directory `authority` back, or name \
             another directory to create a new CA",
            folder.display()
        )));
    }
    let created = certificates::create_for(valid_for, &folder, cluster, &nodes);
    let created = created.map_err(|error| match Failure::Refused(error.to_string()) {
        failure if contents(&folder) == before => failure,
        failure => failure.after("some certificates were already written"),
    });
    let (created, authority): (Vec<PathBuf>, PathBuf) = (created?, folder.join("authority"));
    if json {
        let text = |path: &PathBuf| path.display().to_string();
        let directories: Vec<String> = created.iter().map(text).collect();
        return print_json(&json!({ "directories": directories, "authority": text(&authority) }), out);
    }
    for folder in created {
        writeln!(out, "{}", folder.display())?;
    }
    if flags.value_source("days") == Some(ValueSource::CommandLine)
        && let Ok(end) = certificates::authority_expiry(&folder)
    {
        let days: u64 = end.duration_since(SystemTime::now()).unwrap_or_default().as_secs().div_ceil(86_400);
        if days * 86_400 < valid_for.as_secs() {
            writeln!(out, "The CA expires in {days} days, so the certificates expire then, too.")?;
        }
    }
    writeln!(out, "Keep {} in a safe place. It can create more certificates.", authority.display())?;
    Ok(())
}

/// A certificate has no port, so the items of the setting `members` work, too.
fn host_of(text: &str) -> Result<String, Failure> {
    if text.parse::<IpAddr>().is_ok() {
        return Ok(text.to_owned());
    }
    let address: Address =
        Address::parse_endpoint(text).map_err(|error| Failure::Refused(format!("--node: {error}")))?;
    Ok(address.host().to_owned())
}

/// Returns whether a file is in the directory of a node or a role.
fn is_issued(file: &Path) -> bool {
    let holder = file.parent().and_then(Path::file_name).and_then(|name| name.to_str());
    holder.is_some_and(|it| it.starts_with("node-") || matches!(it, "operator" | "client" | "viewer"))
}

/// Returns the files in the directories of all holders.
fn contents(folder: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let list =
        |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let files =
        list(folder.to_owned()).flat_map(list).filter(|file| file.extension() == Some("pem".as_ref()));
    files.map(|file| (file.clone(), fs::read(file).ok())).collect()
}
