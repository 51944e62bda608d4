//! Erases a text with the recipe of the book, purges, and then searches for the text.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::PathBuf,
    process,
};

use raft_harness::http::agent;
use raft_service::{
    raft_actor::NodeId,
    raft_actor_client::{Operator, status::Members},
};
use serde_json::{Value, json};

use crate::{
    Result,
    app::{Command, DATA_GROUPS, Form, NOTE_KEY},
    cluster::{NODES, VOTERS},
    faults::files,
    torture::{TIMEOUT, Torture},
};

const ATTEMPTS_MAX: u32 = 8;

/// The outer error is a failed check. The inner one says why the attempt proves nothing.
type Attempt = Result<Result>;

/// One write has an idempotency key, and the other a session.
type Writes = [Vec<(&'static str, String)>; 2];

impl Torture {
    /// Fails unless one attempt has passed all checks. The purge begins at `node`.
    pub(crate) fn erase_and_purge(&mut self, node: usize) -> Result {
        if self.cluster.form == Form::Sharded {
            // The erasure would not reach the copy that a moving shard leaves in its old group.
            self.wait("availability: the end of a move", |it| {
                match it.cluster.operator(node).shard_map()?.is_settled() {
                    true => Ok(()),
                    false => Err("a shard moves".into()),
                }
            })?;
        }
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt_erasure(node, &format!("secret-{:032x}", fastrand::u128(..)))? {
                Ok(()) => return Ok(()),
                Err(reason) => println!("         the erasure starts again: {reason}"),
            }
            self.await_health(NODES)?;
        }
        Err(format!("erasure: none of {ATTEMPTS_MAX} attempts was complete").into())
    }

    fn attempt_erasure(&mut self, node: usize, text: &str) -> Attempt {
        // A node caches events only while it has a reader, so these stay connected until the end.
        let mut readers = self.follow_notes("")?;
        let writes = self.write_note(text)?;
        for reader in &mut readers {
            match reader.notes() {
                Ok(notes) => expect("a reader before the erasure", &notes, &json!([text, text]))?,
                Err(error) => return Ok(Err(error)),
            }
        }
        let key = [("idempotency-key", fastrand::u128(..).to_string())];
        self.post("write", &key, &json!(Command::Erase(text.to_owned())))?;
        if let Err(error) = self.purge(node)? {
            return Ok(Err(error));
        }
        // An earlier start could precede the cache of a node, and so bypass it.
        for mut reader in self.follow_notes(&readers[NODES - 1].start)? {
            match reader.notes() {
                Ok(notes) => expect("a new reader of the feed", &notes, &json!(["", ""]))?,
                Err(error) => return Ok(Err(error)),
            }
        }
        if let Some(path) = (1..=NODES).find_map(|node| self.file_with(node, text)) {
            return Err(format!("erasure: after the purge, {} contains {text}", path.display()).into());
        }
        // This comes last, because a retry writes the text to the log again.
        self.expect_responses(text, &writes, &Value::Null).map(Ok)
    }

    /// Also checks that the later searches can find the text.
    fn write_note(&mut self, text: &str) -> Result<Writes> {
        let note = json!(Command::Note(text.to_owned()));
        let writes = [vec![("idempotency-key", fastrand::u128(..).to_string())], self.open_session(&note)?];
        self.expect_responses(text, &writes, &json!(text))?;
        self.wait("erasure: the files before the purge", |it| {
            match (1..=NODES).filter_map(|node| it.file_with(node, text)).count() {
                VOTERS.. => Ok(()),
                count => Err(format!("only {count} nodes have the text").into()),
            }
        })?;
        Ok(writes)
    }

    /// Sends both writes and a query to each node. An output that is gone counts as `null`.
    fn expect_responses(&mut self, text: &str, writes: &Writes, expected: &Value) -> Result {
        let (note, query) = (json!(Command::Note(text.to_owned())), json!(NOTE_KEY));
        for node in 1..=NODES {
            for headers in writes {
                let output = self.wait("availability: a retry", |it| {
                    match it.post_once(node, "write", headers, &note) {
                        Err(error) if error.to_string().contains("answer_gone") => Ok(Value::Null),
                        result => result,
                    }
                })?;
                expect(&format!("a write to node {node} with {headers:?}"), &output, expected)?;
            }
            let answer = self.wait("availability: a query", |it| it.post_once(node, "query", &[], &query))?;
            expect(&format!("a query to node {node}"), &answer, expected)?;
        }
        Ok(())
    }

    fn purge(&mut self, node: usize) -> Attempt {
        let before = self.members_by_group()?;
        // Each replica has then applied the erasure, so none receives an older snapshot during the purge.
        self.compare_replicas()?;
        let result = Operator::new([self.cluster.processes.address(node)], TIMEOUT).purge();
        if self.members_by_group()? != before {
            return Ok(Err("the members have changed during the purge".into()));
        }
        match result {
            Ok(result) if result.purged.len() == NODES => Ok(Ok(())),
            Ok(result) => {
                result.failed.keys().try_for_each(|id| self.delete_leftovers(*id, &before))?;
                Ok(Err(format!("the purge has returned {result:?}").into()))
            }
            Err(error) => Ok(Err(error.into())),
        }
    }

    fn members_by_group(&mut self) -> Result<Vec<Members>> {
        let last = if self.cluster.form == Form::Sharded { DATA_GROUPS } else { 0 };
        self.wait("availability: the members", |it| {
            let newest = |group: u32| {
                let views = (1..=NODES).filter_map(|node| it.cluster.operator_of(node, group).cluster().ok());
                views.map(|view| view.members).max_by_key(|members| members.log_id.index)
            };
            Ok((0..=last).map(newest).collect::<Option<Vec<Members>>>().ok_or("a group does not respond")?)
        })
    }

    /// Deletes the files of repairs and of moved replicas, as a failed purge advises.
    fn delete_leftovers(&mut self, id: NodeId, groups: &[Members]) -> Result {
        let node = id.0 as usize;
        let data = self.cluster.processes.data(node);
        files(&data, |name| name.contains(".damaged-")).iter().try_for_each(fs::remove_file)?;
        let moved = (1..groups.len()).filter(|group| !groups[*group].addresses.contains_key(&id));
        let moved = moved.map(|group| data.join(format!("group{group}")));
        if moved.clone().any(|path| path.exists()) {
            self.stop(node, "KILL")?;
            moved.filter(|path| path.exists()).try_for_each(fs::remove_dir_all)?;
            self.cluster.start(node)?;
        }
        Ok(())
    }

    fn file_with(&self, node: usize, text: &str) -> Option<PathBuf> {
        // An unoptimized search takes seconds. The exit code also reports files that the node has just
        // deleted.
        let data = self.cluster.processes.data(node);
        let found =
            process::Command::new("grep").args(["-rlsF", text]).arg(data).output().expect("grep runs");
        String::from_utf8_lossy(&found.stdout).lines().next().map(PathBuf::from)
    }

    /// Connects a reader to each node. If `after` is empty, they get only new events.
    fn follow_notes(&mut self, after: &str) -> Result<Vec<Reader>> {
        let addresses = self.cluster.processes.addresses();
        addresses.iter().map(|it| self.wait("feed: a new reader", |_| Reader::connect(it, after))).collect()
    }
}

fn expect(what: &str, found: &Value, expected: &Value) -> Result {
    match found == expected {
        true => Ok(()),
        false => Err(format!("erasure: {what} gets {found} instead of {expected}").into()),
    }
}

struct Reader {
    stream: Box<dyn BufRead>,
    /// The number after which the stream begins.
    start: String,
}

impl Reader {
    fn connect(address: &str, after: &str) -> Result<Reader> {
        let response =
            agent(TIMEOUT).get(format!("http://{address}/events/{NOTE_KEY}?after={after}")).call()?;
        let stream = Box::new(BufReader::new(response.into_body().into_reader()));
        let mut reader = Reader { stream, start: String::new() };
        reader.start = reader.next_with("id: ")?;
        Ok(reader)
    }

    /// Returns the texts of both writes.
    fn notes(&mut self) -> Result<Value> {
        let notes = [self.next_with("data: \"")?, self.next_with("data: \"")?];
        Ok(notes.iter().map(|note| note.trim_end_matches('"')).collect())
    }

    /// Returns the rest of the next line with this prefix.
    fn next_with(&mut self, prefix: &str) -> Result<String> {
        for line in (&mut self.stream).lines() {
            let line = line?;
            if let Some(rest) = line.strip_prefix(prefix) {
                return Ok(rest.to_owned());
            } else if ["event: behind", "event: failure"].contains(&line.as_str()) {
                return Err(format!("the feed has sent {line:?}").into());
            }
        }
        Err("the feed has ended".into())
    }
}
