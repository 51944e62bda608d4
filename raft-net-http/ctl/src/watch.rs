//! The command `watch`.

use std::{
    io::Write,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use raft_actor::{events::EventKind, status::Status};
use raft_actor_client::{
    Operator,
    events::{ChangeEvent, StatusEvent},
    internal::story::{Sentence, Story},
    operator::ClusterEvent,
    printable,
};

use crate::{Failure, status::print_json, terminal::note};

/// The pause before the command connects again.
const RECONNECT_AFTER: Duration = Duration::from_millis(200);

/// The command fails after this many connections in a row without an event. A node begins with its status,
/// unless it is just stopping.
const EMPTY_STREAMS_MAX: u32 = 10;

/// A sentence is printed once it has stayed the same for this long, because late events can change it.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Prints the events of all nodes in the order of their arrival, and the dashboard's sentences about them. If
/// the node that sends them fails, continues with the next one. Returns an error if no node is left.
pub(crate) fn watch(operator: &Operator, json: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let (mut empty_streams, mut history): (u32, History) = (0, History::new());
    while empty_streams < EMPTY_STREAMS_MAX {
        empty_streams += 1;
        let (mut events, (sender, receiver)) = (operator.events()?, mpsc::sync_channel(0));
        thread::spawn(move || events.try_for_each(|event| sender.send(event).ok()));
        loop {
            let received = receiver.recv_timeout(SETTLE_TIME);
            empty_streams = if received.is_ok() { 0 } else { empty_streams };
            match received {
                Ok(event) if json => print_json(&event, out)?,
                Ok(ClusterEvent::Change(event)) => {
                    writeln!(out, "{}", printable(&event.to_string()))?;
                    history.story.add(event);
                }
                Ok(ClusterEvent::Status(event)) => {
                    writeln!(out, "{event}")?;
                    history.story.add(beginning(&event));
                }
                Ok(event) => writeln!(out, "{event:?}")?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            for sentence in history.settled() {
                writeln!(out, "{}", printable(&sentence.to_string()))?;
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

/// Returns the state to which the later events of a node are relative.
fn beginning(event: &StatusEvent) -> ChangeEvent {
    let (status, unreachable) = (Status::from(&event.status), event.unreachable.iter().copied().collect());
    let change = EventKind::Current { status: Box::new(status), unreachable };
    ChangeEvent { sequence: event.sequence, time: event.time, node: event.node, change }
}

struct History {
    story: Story,
    checked: Instant,
    /// The sentences at that moment, and whether each is printed.
    sentences: Vec<(Sentence, bool)>,
}

impl History {
    fn new() -> History {
        History { story: Story::default(), checked: Instant::now(), sentences: Vec::new() }
    }

    /// Returns the sentences to print, earliest first.
    fn settled(&mut self) -> Vec<Sentence> {
        let mut settled: Vec<Sentence> = Vec::new();
        if self.checked.elapsed() >= SETTLE_TIME {
            let before: Vec<(Sentence, bool)> = std::mem::take(&mut self.sentences);
            // An old sentence returns to the story if a newer one is withdrawn.
            let oldest: u64 = before.iter().find(|(_, is_printed)| *is_printed).map_or(0, |(it, _)| it.time);
            for sentence in self.story.sentences().into_iter().rev().filter(|it| it.time >= oldest) {
                let known =
                    before.iter().find(|(it, _)| (it.time, &it.text) == (sentence.time, &sentence.text));
                settled.extend(known.filter(|(_, is_printed)| !is_printed).map(|_| sentence.clone()));
                self.sentences.push((sentence, known.is_some()));
            }
            self.checked = Instant::now();
        }
        settled
    }
}
