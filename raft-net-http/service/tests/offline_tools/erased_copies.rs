//! Erased data leaves the copies in memory. The torture checks this for each form of state.

use raft_service::{
    Feed, FeedView, Position, StateMachine,
    raft_actor::{error::SessionError, node::AnyNode},
};
use serde::{Deserialize, Serialize};

use super::*;

/// The command `None` erases all notes, and returns them.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Notes(Feed<String>);

impl StateMachine for Notes {
    type Command = Option<String>;
    type Output = String;

    fn apply(&mut self, at: Position, note: Option<String>) -> String {
        match note {
            Some(note) => self.0.push(at, note).to_string(),
            None => self.0.events_mut().map(std::mem::take).collect(),
        }
    }

    fn erased_outputs(note: &Option<String>) -> Option<impl Fn(&String) -> bool> {
        note.is_none().then_some(|output: &String| output.contains("secret"))
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.0.view())
    }
}

#[tokio::test]
async fn no_reader_gets_an_erased_event() {
    let folder = Folder::new();
    let raft = folder.start(Service::builder(Notes::default()), "data", &[]).await;
    let follow = async || raft.follow::<String>(Some(0)).await.unwrap();
    let (mut slow, mut stalled) = (follow().await, follow().await);
    for _ in 0..2 {
        raft.write(Some("secret".to_owned())).await.unwrap();
    }
    // This fills the page of the reader, and the copy that all readers share.
    assert_eq!(slow.next().await.unwrap().value, "secret");
    raft.write(None).await.unwrap();
    assert_eq!(follow().await.next().await.unwrap().value, "", "a new reader needs no purge");
    raft.node().purge_log().await.unwrap();
    raft.node().erase_purged().await.unwrap();
    assert_eq!([slow.next().await.unwrap().value, stalled.next().await.unwrap().value], ["", ""]);
    raft.node().shutdown().await;
}

#[tokio::test]
async fn a_command_erases_its_own_output() {
    let folder = Folder::new();
    let raft = folder.start(Service::builder(Notes::default()), "data", &[]).await;
    raft.write(Some("secret".to_owned())).await.unwrap();
    assert_eq!(write_as(&raft, 1, None).await, SessionOutput::Output("secret".to_owned()));
    assert_eq!(write_as(&raft, 1, None).await, SessionOutput::Refused(SessionError::AnswerGone));
    raft.node().shutdown().await;
}
