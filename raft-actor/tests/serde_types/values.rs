//! A value whose encoding hides a change is refused, as a command and in a snapshot.

use std::collections::HashMap;

use raft_actor::{
    Config, Position, SerdeMachine, Sessions, StateMachine, Transient,
    sessions::SessionCommand::WithoutSession,
};
use raft_actor_testkit::Cluster;
use serde::{Deserialize, Serialize};

use super::format::Holder;
use crate::support::simulate_on_one_machine;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Posting {
    Credit { amount: u64 },
    Debit { amount: u64 },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Sample {
    Owned {
        #[serde(skip)]
        owner: u8,
    },
    Cached {
        #[serde(skip)]
        cache: Transient<u8>,
    },
    Ratios(HashMap<u8, f64>),
    Posting(Posting),
}

/// Returns each sample, and whether it reads back unchanged. Postcard supports all but the last two.
fn samples() -> [(Sample, bool); 6] {
    [
        (Sample::Owned { owner: 1 }, false),
        (Sample::Owned { owner: 0 }, true),
        (Sample::Cached { cache: Transient(1) }, true),
        (Sample::Ratios((0..20).map(|key| (key, f64::NAN)).collect()), true),
        (Sample::Posting(Posting::Credit { amount: 5 }), true),
        (Sample::Posting(Posting::Debit { amount: 5 }), false),
    ]
}

#[track_caller]
fn assert_verdict<T>(result: Result<T, impl ToString>, is_unchanged: bool) {
    let error: Option<String> = result.err().map(|error| error.to_string());
    assert_eq!(error.is_none(), is_unchanged, "{error:?}");
    assert!(error.iter().all(|error| error.contains("`Transient`")), "{error:?}");
}

#[test]
fn a_command_that_would_change_is_refused() {
    fn check<S: StateMachine<Command = Sample>>(machine: fn() -> S, count: usize) {
        simulate_on_one_machine(1, async |runtime| {
            let machine = move || Sessions::new(machine());
            let cluster = Cluster::start(runtime, 1, Config::default(), machine).await.unwrap();
            let node = cluster.node(cluster.leader().await);
            for (sample, is_unchanged) in samples().into_iter().take(count) {
                let write = WithoutSession(sample);
                assert_verdict(node.write(write.clone()).await, is_unchanged);
                assert_verdict(node.write_received(write, Default::default()).await, is_unchanged);
            }
        });
    }
    check(|| SerdeMachine::new(Holder(None)), 6);
    check(|| Holder(None), 4);
}

/// Creates its sample in `apply`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Keeper<const IS_CLONED: bool>(Option<Sample>);

impl<const IS_CLONED: bool> StateMachine for Keeper<IS_CLONED> {
    type Command = usize;
    type Output = ();

    fn apply(&mut self, _: Position, number: usize) {
        self.0 = Some(samples()[number].0.clone());
    }

    fn clone_for_snapshot(&self) -> Option<Self> {
        IS_CLONED.then(|| self.clone())
    }
}

#[test]
fn a_snapshot_that_would_change_a_value_is_discarded() {
    fn check<const IS_CLONED: bool>() {
        simulate_on_one_machine(1, async |runtime| {
            let machine = SerdeMachine::<Keeper<IS_CLONED>>::default;
            let mut cluster = Cluster::start(runtime.clone(), 1, Config::default(), machine).await.unwrap();
            let id = cluster.leader().await;
            for (number, (_, is_unchanged)) in samples().into_iter().enumerate() {
                cluster.node(id).write(number).await.unwrap();
                assert_verdict(cluster.node(id).snapshot().await, is_unchanged);
            }
            cluster.forget_node(id).unwrap().shutdown().await;
            cluster.start_node(id, runtime).await.unwrap();
            let kept = cluster.node(cluster.leader().await).read(|it| it.0.clone()).await;
            assert_eq!(kept, Ok(Some(Sample::Posting(Posting::Debit { amount: 5 }))));
        });
    }
    check::<false>();
    check::<true>();
}
