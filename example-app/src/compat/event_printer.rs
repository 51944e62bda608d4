//! The subcommand `events`.

use std::{
    error::Error,
    io::{self, BufRead, Write},
    sync::mpsc,
    thread,
    time::Duration,
};

use clap::ArgMatches;
use raftctl::Printable;
use serde_json::{Value, json};

use super::client::{Endpoint, endpoints, reason, text};

/// Prints the events of all endpoints until standard output closes. Fails when the last stream ends.
pub(super) fn run(flags: &ArgMatches) -> Result<(), Box<dyn Error>> {
    // If the channel is full, the threads stop reading, and the nodes drop and count events.
    let (sender, events) = mpsc::sync_channel(64);
    for endpoint in endpoints(flags)? {
        let sender = sender.clone();
        thread::spawn(move || {
            let error =
                forward(&endpoint, &sender).err().map_or("has ended".to_owned(), |error| error.to_string());
            sender.send(json!({ "endpoint": endpoint.address, "error": error }))
        });
    }
    drop(sender);
    let mut errors = Vec::new();
    for event in events {
        errors.extend(event.get("error").map(|_| line(&event)));
        let line = if flags.get_flag("json") { event.to_string() } else { line(&event) };
        if writeln!(Printable::new(io::stdout()), "{line}").is_err() {
            return Ok(());
        }
    }
    Err(format!("no node sends events: {}", errors.join("; ")).into())
}

fn forward(endpoint: &Endpoint, events: &mpsc::SyncSender<Value>) -> Result<(), Box<dyn Error>> {
    let stream = endpoint.client.get_stream("/raft/events?status=false").map_err(|error| reason(&error))?;
    let mut kind = String::new();
    for line in stream.lines() {
        match line?.split_once(": ") {
            Some(("event", name)) => name.clone_into(&mut kind),
            Some(("data", data)) => {
                let data: Value = serde_json::from_str(data)?;
                events.send(json!({ "endpoint": endpoint.address, &kind: data }))?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn line(event: &Value) -> String {
    let (data, description) = match (event.get("status"), event.get("change")) {
        (Some(data), _) => {
            let status = &data["status"];
            let links = list(", no link to", &data["unreachable"]).unwrap_or_default();
            (data, format!("{}, commit {}{links}", role(status, &Value::Null), status["commit_index"]))
        }
        (_, Some(data)) => (data, describe(&data["change"], &data["node"])),
        _ => return format!("{}: {}", text(&event["endpoint"]), text(&event["error"])),
    };
    let time = data["time"].as_u64().unwrap_or_default();
    let (hours, minutes, seconds) = (time / 3_600_000 % 24, time / 60_000 % 60, time / 1000 % 60);
    format!("{hours:02}:{minutes:02}:{seconds:02}.{:03}  node {}  {description}", time % 1000, data["node"])
}

fn describe(change: &Value, node: &Value) -> String {
    let (kind, fields) = match change.as_object().and_then(|object| object.iter().next()) {
        Some((kind, fields)) => (kind.as_str(), fields),
        None => (change.as_str().unwrap_or_default(), &Value::Null),
    };
    let log_id = |id: &Value| format!("{}@{}", id["index"], id["term"]);
    let (term, peer, last) = (&fields["term"], &fields["peer"], log_id(&fields["snapshot"]["last"]));
    match kind {
        "dropped" => format!("({} events are missing here)", fields["count"]),
        "role_changed" => role(fields, node),
        "election_begun" => format!("stands for election in term {term}"),
        "vote_given" => format!("votes for node {} in term {term}", fields["candidate"]),
        "membership_changed" => {
            let joint = if fields["is_joint"] == true { " (joint)" } else { "" };
            let sets = ["voters", "outgoing", "learners"].map(|set| list(set, &fields["membership"][set]));
            let sets = sets.into_iter().flatten().collect::<Vec<_>>().join("; ");
            format!("has other members{joint}: {sets}, from entry {}", log_id(&fields["log_id"]))
        }
        "truncated" => format!("truncates its log, {} to {}", fields["from"], fields["through"]),
        "committed" => format!("commits {}", fields["commit_index"]),
        "snapshot_taken" => format!("has taken a snapshot of {last}"),
        "snapshot_receiving" => format!("begins to receive a snapshot of {last}"),
        "snapshot_received" => "has received the snapshot".to_owned(),
        "snapshot_restored" => "has restored the snapshot".to_owned(),
        "snapshot_sending" => format!("begins to send node {peer} a snapshot of {last}"),
        "snapshot_sent" => format!("has sent node {peer} the snapshot"),
        "link_opened" => format!("has a link to node {peer}"),
        "link_broken" => format!("has no link to node {peer} any more"),
        "peer_silent" => format!("does not hear node {peer} any more"),
        "peer_heard" => format!("hears node {peer} again"),
        "disk_hangs" => {
            let silent_for: Duration =
                serde_json::from_value(fields["silent_for"].clone()).unwrap_or_default();
            format!("has a disk that has not answered for {silent_for:.1?}")
        }
        "disk_answers" => "has a disk that answers again".to_owned(),
        "fence_lifted" => {
            format!("has its log again, and votes: the fence of term {} is lifted", fields["fence"])
        }
        "ended" if fields["failure"].is_null() => "has ended".to_owned(),
        "ended" => format!("has stopped for good: {}", text(&fields["failure"])),
        _ => change.to_string(),
    }
}

/// Describes a role. Names the leader, unless it is `omitted`.
fn role(fields: &Value, omitted: &Value) -> String {
    let role = format!("is {} in term {}", text(&fields["role"]).replace('_', "-"), fields["term"]);
    let leader = &fields["leader"];
    if leader.is_null() || leader == omitted { role } else { format!("{role}, leader {leader}") }
}

fn list(label: &str, nodes: &Value) -> Option<String> {
    let nodes: Vec<String> = nodes.as_array()?.iter().map(text).collect();
    (!nodes.is_empty()).then(|| format!("{label} {}", nodes.join(", ")))
}

#[cfg(test)]
mod tests {
    use raft_actor::{NodeId, Term, entry::SnapshotMeta, events::EventKind};

    use super::*;

    #[test]
    fn each_renamed_event_has_its_old_name_and_wording() {
        let (term, peer, snapshot) = (Term(4), NodeId(2), SnapshotMeta::default);
        let (silent_for, failure) = (Duration::from_secs(2), Some("disk\nfull".to_owned()));
        for (event, name, description) in [
            (EventKind::ElectionStarted { term }, "election_begun", "stands for election in term 4"),
            (EventKind::VoteGranted { term, candidate: peer }, "vote_given", "votes for node 2 in term 4"),
            (
                EventKind::SnapshotReceiveStarted { snapshot: snapshot() },
                "snapshot_receiving",
                "begins to receive a snapshot of 0@0",
            ),
            (
                EventKind::SnapshotSendStarted { peer, snapshot: snapshot() },
                "snapshot_sending",
                "begins to send node 2 a snapshot of 0@0",
            ),
            (EventKind::PeerConnected { peer }, "link_opened", "has a link to node 2"),
            (EventKind::PeerDisconnected { peer }, "link_broken", "has no link to node 2 any more"),
            (EventKind::PeerUnresponsive { peer }, "peer_silent", "does not hear node 2 any more"),
            (EventKind::PeerResponsive { peer }, "peer_heard", "hears node 2 again"),
            (
                EventKind::DiskStalled { silent_for },
                "disk_hangs",
                "has a disk that has not answered for 2.0s",
            ),
            (EventKind::DiskRecovered, "disk_answers", "has a disk that answers again"),
            (EventKind::Stopped { failure }, "ended", "has stopped for good: disk\\nfull"),
        ] {
            let change = crate::compat::json::change(&event);
            assert!(change == name || change.get(name).is_some(), "{change}");
            let event = json!({ "change": { "time": 90_123_004, "node": 1, "change": change } });
            assert_eq!(line(&event), format!("01:02:03.004  node 1  {description}"));
        }
    }
}
