//! The subcommands `status`, `snapshot`, `transfer` and `member`.

use std::error::Error;

use clap::ArgMatches;
use raft_actor_client::{ClientError, HttpClient};
use raftctl::table::table;
use serde_json::{Value, json};

use crate::{
    client::EtcdResponse,
    commands::{client_for, nodes},
};

type Outcome<T = String> = Result<T, Box<dyn Error>>;

/// One node of `--endpoints`, and a client that contacts no other node.
pub(super) struct Endpoint {
    pub(super) address: String,
    pub(super) client: HttpClient,
}

pub(super) fn endpoints(flags: &ArgMatches) -> Outcome<Vec<Endpoint>> {
    let endpoint = |node| {
        let client = client_for(vec![node], flags)?;
        Ok(Endpoint { address: client.nodes().concat(), client })
    };
    nodes(flags).into_iter().map(endpoint).collect()
}

/// Formats a value for the terminal, with control characters escaped.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.contains(char::is_control) => text.escape_default().to_string(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Returns the status or the error of each endpoint. Fails if none returns a status.
fn statuses(endpoints: &[Endpoint]) -> Outcome<Vec<Value>> {
    let report = |Endpoint { address, client }: &Endpoint| match client.get::<Value>("/raft/status") {
        Ok(status) if status["role"].is_string() => json!({ "endpoint": address, "status": status }),
        Ok(_) => json!({ "endpoint": address, "error": "the response is not the status of a node" }),
        Err(error) => json!({ "endpoint": address, "error": reason(&error) }),
    };
    let reports: Vec<Value> = endpoints.iter().map(report).collect();
    if reports.iter().all(|report| report["status"].is_null()) {
        let reasons: Vec<String> = reports.iter().map(|report| text(&report["error"])).collect();
        return Err(format!("no node returns its status: {}", reasons.join("; ")).into());
    }
    Ok(reports)
}

/// Describes the error of one endpoint. "No node responds" would be wrong next to endpoints that do.
pub(super) fn reason(error: &ClientError) -> String {
    match error {
        ClientError::NoResponse { tried } => tried.concat(),
        other => other.to_string(),
    }
}

pub(super) fn status(flags: &ArgMatches) -> Outcome {
    let reports = statuses(&endpoints(flags)?)?;
    let row = |report: &Value| {
        let fields =
            ["id", "role", "term", "leader", "last_index", "commit_index", "applied_index", "revision"];
        // The role `pre_candidate` has a hyphen in text.
        let cells = fields.map(|field| text(&report["status"][field]).replace('_', "-"));
        [&[text(&report["endpoint"])], &cells[..], &[note(report)]].concat()
    };
    let heading =
        ["ENDPOINT", "ID", "ROLE", "TERM", "LEADER", "LAST", "COMMIT", "APPLIED", "REVISION", "NOTE"];
    Ok(output(flags, &json!(reports), table(&heading, &reports.iter().map(row).collect::<Vec<_>>())))
}

fn note(report: &Value) -> String {
    let status = &report["status"];
    let notes = [
        ("", &report["error"], ""),
        ("", &status["failure"], ""),
        ("", &status["refusal"], ""),
        ("its disk has not answered for ", &status["disk_hangs_for_ms"], " ms"),
        ("repaired: does not vote before its log holds an entry of a term later than ", &status["fence"], ""),
    ];
    let note = notes.into_iter().find(|(_, value, _)| !value.is_null());
    note.map(|(before, value, after)| format!("{before}{}{after}", text(value))).unwrap_or_default()
}

pub(super) fn snapshot(flags: &ArgMatches) -> Outcome {
    let (mut reports, mut rows) = (Vec::new(), Vec::new());
    for Endpoint { address, client } in endpoints(flags)? {
        let snapshot: Value = client.write("/raft/admin/snapshot", &json!({}))?;
        if snapshot["node_id"].is_null() {
            let message: String = "the response does not describe a snapshot".to_owned();
            return Err(ClientError::Unknown { node: address, message }.into());
        }
        let cells = ["node_id", "index", "term", "size_bytes"].map(|field| text(&snapshot[field]));
        reports.push(json!({ "endpoint": address, "snapshot": snapshot }));
        rows.push([&[address], &cells[..]].concat());
    }
    Ok(output(flags, &json!(reports), table(&["ENDPOINT", "ID", "INDEX", "TERM", "BYTES"], &rows)))
}

/// Sends the request to the leader. If no endpoint leads, the first one that responds rejects it.
pub(super) fn transfer(flags: &ArgMatches) -> Outcome {
    let endpoints = endpoints(flags)?;
    let rank = |status: &Value| (status["role"] != "leader", status.is_null());
    let best = endpoints.iter().zip(statuses(&endpoints)?).min_by_key(|(_, report)| rank(&report["status"]));
    let (Endpoint { address, client }, _) = best.ok_or("--endpoints names no node")?;
    let EtcdResponse(response) =
        client.write("/v3/maintenance/transfer-leadership", &json!({ "targetID": id(flags) }))?;
    Ok(output(flags, &response, format!("{address} has handed leadership over\n")))
}

pub(super) fn member(command: &str, flags: &ArgMatches) -> Outcome {
    let client = client_for(nodes(flags), flags)?;
    let list = || client.read("/v3/cluster/member/list", &json!({ "linearizable": true }));
    let change = |request: Value| client.write(&format!("/v3/cluster/member/{command}"), &request);
    let urls = || [flags.get_one::<String>("address")];
    let EtcdResponse(response) = match command {
        "list" => list()?,
        "priority" => {
            let request = json!({ "priorities": { id(flags): flags.get_one::<u8>("priority") } });
            client.write::<Value>("/raft/admin/membership", &request)?;
            list()?
        }
        "add" => change(json!({
            "ID": id(flags),
            "peerURLs": urls(),
            "isLearner": flags.get_flag("learner"),
            "isWitness": flags.get_flag("witness"),
        }))?,
        "update" => change(json!({ "ID": id(flags), "peerURLs": urls() }))?,
        _ => change(json!({ "ID": id(flags) }))?,
    };
    let row = |member: &Value| {
        vec![
            text(&member["ID"]),
            if member["isLearner"] == true { "learner" } else { "voter" }.to_owned(),
            if member["isWitness"] == true { "log" } else { "all" }.to_owned(),
            member["priority"].as_u64().unwrap_or(1).to_string(),
            text(&member["peerURLs"][0]),
            text(&member["clientURLs"][0]),
        ]
    };
    let rows: Vec<_> = response["members"].as_array().into_iter().flatten().map(row).collect();
    let heading = ["ID", "VOTE", "HOLDS", "PRIORITY", "PEERS REACH IT AT", "CLIENTS REACH IT AT"];
    Ok(output(flags, &response, table(&heading, &rows)))
}

fn id(flags: &ArgMatches) -> String {
    flags.get_one::<u64>("id").copied().unwrap_or_default().to_string()
}

fn output(flags: &ArgMatches, json: &Value, text: String) -> String {
    if flags.get_flag("json") { format!("{json}\n") } else { text }
}
