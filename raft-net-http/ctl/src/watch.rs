//! The command `watch`.

use std::{io::Write, thread, time::Duration};

use raft_actor_client::{Operator, operator::ClusterEvent, printable};

use crate::{Failure, status::print_json, terminal::note};

/// The pause before the command connects again.
const RECONNECT_AFTER: Duration = Duration::from_millis(200);

/// The command fails after this many connections in a row without an event. A node begins with its status,
/// unless it is just stopping.
const EMPTY_STREAMS_MAX: u32 = 10;

/// Prints the events of all nodes, in the order of their arrival. If the node that sends them fails,
/// continues with the next one. Returns an error if no node is left.
pub(crate) fn watch(operator: &Operator, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let mut empty_streams: u32 = 0;
    while empty_streams < EMPTY_STREAMS_MAX {
        empty_streams += 1;
        for event in operator.events()? {
            empty_streams = 0;
            match event {
                event if json => print_json(&event, out)?,
                ClusterEvent::Change(event) => writeln!(out, "{}", printable(&event.to_string()))?,
                ClusterEvent::Status(event) => writeln!(out, "{event}")?,
                event => writeln!(out, "{event:?}")?,
            }
            out.flush()?;
        }
        if empty_streams == 0 {
            note("the stream has ended, so events may be missing; connecting again", json);
        }
        thread::sleep(RECONNECT_AFTER);
    }
    Err(Failure::Refused("the server sends no events; check the address and any proxy".to_owned()))
}
