//! Rolling upgrades to a release that adds a field, and whose author has not thought of `version`.

use std::{collections::BTreeMap, io, time::Duration};

use futures_util::future::join_all;
use raft_actor::{
    BatchStateMachine, Config, Node, NodeId, Position, Role, SerdeMachine, Sessions, StateMachine,
    StateMachineError, WriteError,
    runtime::sleep,
    sessions::{SessionCommand, SessionLimits, SessionOutput},
};
use raft_actor_testkit::{SimRuntime, internal::site::Site};
use serde::{Deserialize, Serialize};

use crate::support::{Sum, deref_to_site, simulate};

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum OldCommand {
    Set { key: u8 },
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct OldFlags {
    keys: Vec<u8>,
}

impl StateMachine for OldFlags {
    type Command = OldCommand;
    type Output = usize;

    fn apply(&mut self, _: Position, OldCommand::Set { key }: OldCommand) -> usize {
        self.keys.push(key);
        self.keys.len()
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Command {
    Set { key: u8, owner: Option<String> },
    Clear,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Flags {
    keys: Vec<u8>,
    #[serde(default)]
    owners: BTreeMap<u8, String>,
}

impl StateMachine for Flags {
    type Command = Command;
    type Output = usize;

    fn apply(&mut self, _: Position, command: Command) -> usize {
        match command {
            Command::Set { key, owner } => {
                self.keys.push(key);
                self.owners.extend(owner.map(|owner| (key, owner)));
            }
            Command::Clear => *self = Flags::default(),
        }
        self.keys.len()
    }
}

type Old = SerdeMachine<OldFlags>;
type New = SerdeMachine<Flags>;

fn plain(key: u8) -> Command {
    Command::Set { key, owner: None }
}

fn owned(key: u8) -> Command {
    Command::Set { key, owner: Some("payments".to_owned()) }
}

struct Releases {
    site: Site,
}

deref_to_site!(Releases, ());

impl Releases {
    fn new(simulator: &SimRuntime) -> Releases {
        let site = Site::new(simulator, 3, Config::default());
        site.configure(|config| config.trailing_entries = 1);
        Releases { site }
    }

    async fn start<S: BatchStateMachine + Default>(&self, id: u64) -> Node<S> {
        self.site.start(id, S::default()).await
    }

    async fn upgrade<S: BatchStateMachine, T: BatchStateMachine + Default>(&self, node: Node<S>) -> Node<T> {
        self.stop(node.id().0).await;
        let node = self.start(node.id().0).await;
        self.settle().await;
        node
    }

    async fn settle(&self) {
        self.sleep(3000).await;
    }

    async fn elect<S: BatchStateMachine>(&self, node: &Node<S>) {
        self.settle().await;
        let leader = self.leader().await;
        if leader != node.id().0 {
            self.replica(leader).transfer_leadership(Some(node.id())).await.unwrap();
            self.settle().await;
        }
        assert_eq!(node.status().await.role, Role::Leader);
    }
}

#[track_caller]
fn assert_rejected(result: &Result<usize, WriteError>, cause: &str) {
    let Err(WriteError::Rejected { reason }) = result else { panic!("{result:?}") };
    assert!(reason.contains(cause) && reason.contains("upgrade all members"), "{reason}");
}

#[test]
fn a_new_field_is_rejected_until_all_members_have_it_and_other_writes_continue() {
    simulate(1, async |simulator| {
        let site = Releases::new(&simulator);
        let (one, two, three) =
            (site.start::<Old>(1).await, site.start::<Old>(2).await, site.start::<Old>(3).await);
        site.settle().await;
        assert_eq!(one.write(OldCommand::Set { key: 1 }).await, Ok(1));
        let one: Node<New> = site.upgrade(one).await;

        site.elect(&two).await;
        assert_rejected(&one.write(owned(0)).await, "node 2 cannot decode");
        assert_eq!(one.write(plain(2)).await, Ok(2));

        site.elect(&one).await;
        let results =
            join_all([plain(3), owned(0), Command::Clear, plain(4)].map(|write| one.write(write))).await;
        assert_eq!((&results[0], &results[3]), (&Ok(3), &Ok(4)));
        assert_rejected(&results[1], "owner");
        assert_rejected(&results[2], "unknown variant `Clear`");
        assert_eq!(three.write(OldCommand::Set { key: 5 }).await, Ok(5));

        let two: Node<New> = site.upgrade(two).await;
        assert_rejected(&two.write(owned(0)).await, "node 3 cannot decode");
        // A node can go back while the field is unused, also after a snapshot.
        two.snapshot().await.unwrap();
        let two: Node<Old> = site.upgrade(two).await;
        assert_eq!(two.read(|flags| flags.keys.len()).await, Ok(5));

        let (two, three): (Node<New>, Node<New>) = (site.upgrade(two).await, site.upgrade(three).await);
        assert_eq!(three.write(owned(6)).await, Ok(6));
        let expected = Flags { keys: (1..=6).collect(), owners: [(6, "payments".to_owned())].into() };
        for node in [one, two, three] {
            assert_eq!(node.read(|flags| Flags::clone(flags)).await.as_ref(), Ok(&expected));
        }
    });
}

#[test]
fn the_leader_notices_a_member_that_goes_back_to_the_old_build() {
    simulate(2, async |simulator| {
        let site = Releases::new(&simulator);
        let (one, two, three) =
            (site.start::<New>(1).await, site.start::<New>(2).await, site.start::<New>(3).await);
        site.elect(&one).await;
        assert_eq!(one.write(plain(1)).await, Ok(1));
        let _: (Node<Old>, Node<Old>) = (site.upgrade(two).await, site.upgrade(three).await);
        assert_rejected(&one.write(owned(0)).await, "owner");
        assert_eq!(one.write(plain(2)).await, Ok(2));
    });
}

#[test]
fn an_old_member_that_was_absent_waits_and_names_the_field() {
    for takes_snapshot in [false, true] {
        simulate(3, async |simulator| {
            let site = Releases::new(&simulator);
            let (one, _two, three) =
                (site.start::<New>(1).await, site.start::<New>(2).await, site.start::<Old>(3).await);
            site.elect(&one).await;
            site.network.partition(NodeId(1), NodeId(3));
            for key in 1..=5 {
                assert_eq!(one.write(owned(key)).await, Ok(key.into()));
            }
            if takes_snapshot {
                site.settle().await;
                one.snapshot().await.unwrap();
            }
            site.network.heal();
            site.settle().await;
            let error = three.status().await.replication_error.expect("the node reports its problem");
            let field = if takes_snapshot { r#"field "owners""# } else { r#"field "owner""# };
            assert!(error.contains(field) && error.contains("upgrade node 3"), "{error}");
            assert_eq!(one.write(plain(6)).await, Ok(6));
            let three: Node<New> = site.upgrade(three).await;
            assert_eq!(three.read(|flags| flags.owners.len()).await, Ok(5));
        });
    }
}

/// [`Sum`], with the derives that [`SerdeMachine`] needs. It can still read its own snapshots.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct SerdeSum(u64);

impl StateMachine for SerdeSum {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, value: u64) -> u64 {
        self.0 += value;
        self.0
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut sum = Sum::default();
        StateMachine::restore(&mut sum, reader)?;
        self.0 = sum.0;
        Ok(())
    }
}

#[test]
fn an_application_switches_from_postcard_and_keeps_its_log_snapshots_and_sessions() {
    type Before = Sessions<Sum>;
    type After = Sessions<SerdeMachine<SerdeSum>>;
    simulate(4, async |simulator| {
        let site = Releases::new(&simulator);
        let (one, two, three) =
            (site.start::<Before>(1).await, site.start::<Before>(2).await, site.start::<Before>(3).await);
        site.settle().await;
        let opened = one.write(SessionCommand::Open(SessionLimits::default())).await;
        let Ok(SessionOutput::Opened(session)) = opened else { panic!("{opened:?}") };
        let add = |sequence| SessionCommand::InSession { session, sequence, lowest_awaited: 1, command: 100 };
        let sum = |sequence: u64| Ok(SessionOutput::Output(sequence * 100));
        assert_eq!(one.write(add(1)).await, sum(1));
        one.snapshot().await.unwrap();
        assert_eq!(one.write(add(2)).await, sum(2));

        let one: Node<After> = site.upgrade(one).await;
        site.elect(&one).await;
        assert!(matches!(one.write(add(3)).await, Err(WriteError::Rejected { .. })));
        assert_eq!(two.write(add(3)).await, sum(3));

        let (two, three): (Node<After>, Node<After>) = (site.upgrade(two).await, site.upgrade(three).await);
        assert_eq!(two.write(add(4)).await, sum(4));
        three.snapshot().await.unwrap();
        let three: Node<After> = site.upgrade(three).await;
        site.elect(&three).await;
        for sequence in 1..=5 {
            assert_eq!(one.write(add(sequence)).await, sum(sequence));
        }
    });
}

#[test]
fn a_write_waits_for_the_response_of_a_member_that_has_just_connected() {
    simulate(5, async |simulator| {
        let site = Releases::new(&simulator);
        let (one, _two, three) =
            (site.start::<New>(1).await, site.start::<New>(2).await, site.start::<New>(3).await);
        site.elect(&one).await;
        site.stop(three.id().0).await;
        site.settle().await;
        site.network.slow(NodeId(3), NodeId(1), Duration::from_millis(80));
        let _three = site.start::<Old>(3).await;
        while one.status().await.unreachable.contains(&NodeId(3)) {
            sleep(&*simulator, Duration::from_millis(1)).await;
        }
        assert_rejected(&one.write(owned(0)).await, "node 3 cannot decode");
    });
}
