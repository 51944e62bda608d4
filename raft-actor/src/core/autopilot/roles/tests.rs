//! An exhaustive search of [`next_change`], on a model in which each step completes at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::*;
use crate::model::{
    membership::{Membership, MembershipChange},
    types::{GroupId, Time},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Stops,
    Silent,
    Missed,
    Dead,
    Lags,
    LostDisk,
    Stuck,
}

use Fault::{Dead, Lags, LostDisk, Missed, Silent, Stops, Stuck};

const FAULTS: [Fault; 7] = [Stops, Silent, Missed, Dead, Lags, LostDisk, Stuck];

type Faults = BTreeMap<NodeId, Fault>;

fn observe(faults: &Faults, node: NodeId) -> Member {
    let fault = faults.get(&node).copied();
    let works = matches!(fault, None | Some(Stops | Stuck));
    let responds = works || fault == Some(Lags);
    Member {
        responds,
        last_reply: responds.then_some(Time(2)),
        makes_progress: responds,
        works,
        is_dead: fault == Some(Dead),
        is_missed: fault == Some(Missed),
        stopped_since: (fault == Some(Stops)).then_some(Time(1)),
        stuck_in: (fault == Some(Stuck)).then_some(GroupId(1)),
        has_state: works,
        has_caught_up: works,
        has_membership: works,
        is_empty: fault == Some(LostDisk),
        has_lost_disk: fault == Some(LostDisk),
        is_repair_allowed: true,
        ..Member::default()
    }
}

/// Returns every way in which at most `count` nodes can have these faults.
fn combinations(nodes: u64, kinds: &[Fault], count: usize) -> Vec<Faults> {
    let mut all = vec![Faults::new()];
    for node in (1..=nodes).map(NodeId) {
        for faults in all.clone().into_iter().filter(|it| it.len() < count) {
            all.extend(kinds.iter().map(|kind| faults.clone().into_iter().chain([(node, *kind)]).collect()));
        }
    }
    all
}

#[derive(Clone, Debug)]
struct Model {
    members: Membership,
    data_nodes: BTreeSet<NodeId>,
    wanted: usize,
    take_over: Option<TakeOver>,
}

impl Model {
    fn new(voters: u64, nodes: u64, data_nodes: u64) -> Model {
        let members = Membership::new((1..=voters).map(|id| (NodeId(id), String::new()))).unwrap();
        let members = (voters + 1..=nodes).fold(members, |it, id| it.with_learner(NodeId(id), String::new()));
        let data_nodes = (1..=data_nodes).map(NodeId).collect();
        Model { members, data_nodes, wanted: 3, take_over: None }
    }

    fn key(&self) -> String {
        let members = &self.members;
        format!("{:?}", (members.voters(), members.pending_promotions(), members.plan(), &self.data_nodes))
    }

    fn working_voters(&self, faults: &Faults) -> Vec<NodeId> {
        self.members.all_voters().filter(|node| observe(faults, *node).works).collect()
    }

    /// Returns `None` if no node can lead.
    fn cluster(&self, faults: &Faults) -> Option<Cluster<'_>> {
        let has_quorum = self.members.has_quorum(|node| observe(faults, node).responds);
        Some(Cluster {
            leader: *self.working_voters(faults).first().filter(|_| has_quorum)?,
            wanted: Wanted {
                voters: self.wanted,
                repairs_disks: true,
                uses_spares: self.take_over.is_none(),
                voter_timeout: Duration::ZERO,
                take_over: self.take_over.clone(),
            },
            members: &self.members,
            data_nodes: &self.data_nodes,
            observed: self.members.nodes().map(|node| (node, observe(faults, node))).collect(),
            is_leader_new: false,
            gate: Gate::Open,
        })
    }

    /// Takes one step of the leader, or else of the data groups. Returns its text.
    fn step(&mut self, faults: &mut Faults) -> Option<String> {
        match next_change(&self.cluster(faults)?) {
            Some(Ok(Action::Change { change, plan, text })) => {
                let counts =
                    |it: &Model| (it.working_voters(faults).len(), it.members.voters_and_pending().len());
                let before = counts(self);
                self.members = self.members.apply(&change).unwrap();
                plan.into_iter().for_each(|plan| *self.members.plan_mut() = plan);
                assert!(counts(self).0 >= before.0 && counts(self).1 >= before.1, "{text:?} with {faults:?}");
                Some(text.unwrap_or_default())
            }
            Some(Ok(Action::ForgetDisk { node, text })) => {
                assert!(!self.members.is_voter(node));
                faults.remove(&node).map(|_| text)
            }
            Some(Ok(other)) => panic!("{other:?}"),
            Some(Err(_)) | None => {
                let mut pairs = self.members.plan().successors.iter();
                let (old, new) =
                    pairs.find(|(old, new)| self.data_nodes.contains(old) && observe(faults, **new).works)?;
                // In between, both nodes have data groups.
                _ = self.data_nodes.insert(*new) || self.data_nodes.remove(old);
                Some(String::new())
            }
        }
    }

    /// Takes steps until none is left, and visits each state on the way.
    fn settle(mut self, mut faults: Faults, mut visit: impl FnMut(&Model, String)) -> Model {
        for _ in 0..40 {
            let Some(text) = self.step(&mut faults) else { return self };
            visit(&self, text);
        }
        panic!("the steps do not end in {} with {faults:?}", self.key());
    }

    /// Returns all states that this many sets of faults can cause in a row. Each can end after any step.
    fn search(&self, faults: &[Faults], rounds: usize) -> Vec<Model> {
        let (mut states, mut seen, mut done) = (vec![self.clone()], BTreeSet::from([self.key()]), 0);
        for _ in 0..rounds {
            for place in std::mem::replace(&mut done, states.len())..done {
                for faults in faults {
                    states[place].clone().settle(faults.clone(), |state, _| {
                        states.extend(seen.insert(state.key()).then(|| state.clone()));
                    });
                }
            }
        }
        println!("{} states", states.len());
        states
    }
}

#[test]
fn no_step_lowers_the_number_of_working_voters_and_every_sequence_ends() {
    let mut with_witness = Model::new(3, 4, 0);
    with_witness.members = with_witness.members.with_witness(NodeId(3)).unwrap();
    for (model, count, rounds) in [
        (Model::new(1, 4, 0), 2, 9),
        (with_witness, 2, 9),
        (Model::new(3, 5, 0), 2, 2),
        (Model { wanted: 5, ..Model::new(3, 5, 0) }, 2, 2),
        (Model::new(3, 4, 3), 2, 2),
        (Model::new(3, 5, 3), 1, 3),
    ] {
        let faults = combinations(model.members.nodes().count() as u64, &FAULTS, count);
        for state in model.search(&faults, rounds) {
            let end = state.clone().settle(Faults::new(), |_, _| {});
            assert!(next_change(&end.cluster(&Faults::new()).unwrap()).is_none(), "{}", state.key());
            assert_eq!(end.members.voters().len(), model.wanted, "{}", state.key());
        }
    }
}

#[test]
fn after_any_stops_within_the_timeout_votes_and_data_return() {
    for (nodes, data_nodes, rounds) in [(4, 3, 9), (5, 3, 3), (5, 4, 3)] {
        let model = Model::new(3, nodes, data_nodes);
        for state in model.search(&combinations(nodes, &[Stops, Missed], 2), rounds) {
            assert_eq!(state.clone().settle(Faults::new(), |_, _| {}).key(), model.key(), "{}", state.key());
        }
    }
}

#[test]
fn votes_and_data_return_after_any_outages() {
    for (nodes, data_nodes, rounds) in [(4, 3, 9), (5, 3, 3), (6, 0, 2)] {
        let model = Model::new(3, nodes, data_nodes);
        for state in model.search(&combinations(nodes, &[Stops, Missed, Dead], 2), rounds) {
            assert_eq!(state.clone().settle(Faults::new(), |_, _| {}).key(), model.key(), "{}", state.key());
        }
    }
}

#[test]
fn nobody_waits_for_a_dead_lender() {
    let (model, dead) = (Model::new(3, 5, 3), (NodeId(3), Dead));
    let replaced = model.settle([dead].into(), |_, _| {});
    // A restart of another node in the meantime leaves no trace.
    let end = replaced.clone().settle([dead, (NodeId(1), Missed)].into(), |_, _| {});
    let end = end.settle([dead].into(), |_, _| {});
    assert_eq!(end.key(), replaced.key());
    let plan = end.members.plan();
    assert_eq!((plan.vote_borrowers().count(), plan.data_borrowers().count()), (0, 0));
    assert!(next_change(&end.cluster(&[dead].into()).unwrap()).is_none());
}

#[test]
fn a_take_over_ends_and_costs_no_working_voter() {
    for (voters, nodes, old, new) in
        [(3, 3, 1, 4), (3, 4, 1, 4), (2, 4, 3, 4), (3, 4, 4, 1), (1, 1, 1, 2), (3, 3, 1, 2)]
    {
        let take_over = Some(TakeOver { old: NodeId(old), new: NodeId(new), address: String::new() });
        let model = Model { take_over, ..Model::new(voters, nodes, 0) };
        for faults in combinations(4, &FAULTS, 4) {
            let end = model.clone().settle(faults, |_, _| {}).settle(Faults::new(), |_, _| {});
            assert_eq!(end.members.contains(NodeId(old)), old.max(new) <= voters);
        }
    }
}

#[test]
fn a_voter_with_a_lost_disk_returns_in_three_steps() {
    let mut steps = Vec::new();
    Model::new(3, 4, 0).settle([(NodeId(3), LostDisk)].into(), |_, text| steps.push(text));
    let expected = [
        "demotes node 3 for now, because it has returned without its data",
        "sends node 3 the data again, because it has a new disk",
        "promotes node 3, because it has caught up",
    ];
    assert_eq!(steps, expected);
}

#[test]
fn lent_data_groups_turn_around_at_once_and_also_return_to_a_new_disk() {
    let start = Model::new(3, 4, 3);
    start.clone().settle([(NodeId(1), Missed)].into(), |state, _| {
        assert_eq!(state.clone().settle([(NodeId(1), LostDisk)].into(), |_, _| {}).key(), start.key());
        if state.data_nodes.contains(&NodeId(1)) {
            state.clone().settle(Faults::new(), |it, _| assert!(it.data_nodes.contains(&NodeId(1))));
        }
    });
}

#[test]
fn the_loans_end_when_spares_are_turned_off() {
    let model = Model::new(3, 4, 3).settle([(NodeId(1), Missed), (NodeId(2), Stops)].into(), |_, _| {});
    let mut cluster = model.cluster(&Faults::new()).unwrap();
    cluster.wanted.uses_spares = false;
    let empty = Some(Default::default());
    assert!(matches!(next_change(&cluster), Some(Ok(Action::Change { plan, .. })) if plan == empty));
}

#[test]
fn a_stranded_leader_lends_its_vote_only_to_a_spare_that_has_applied_the_entry() {
    let model = Model::new(3, 5, 0);
    let mut cluster = Cluster { gate: Gate::Stranded, ..model.cluster(&Faults::new()).unwrap() };
    assert!(matches!(next_change(&cluster), Some(Err(Wait::State))));
    cluster.observed.get_mut(&NodeId(5)).unwrap().is_ahead = true;
    let loan = MembershipChange::new().promote(NodeId(5)).demote(NodeId(1));
    assert!(matches!(next_change(&cluster), Some(Ok(Action::Change { change, .. })) if change == loan));
}

#[test]
fn a_node_that_has_just_returned_empty_waits_for_no_spare() {
    let (model, node) = (Model::new(3, 3, 0), NodeId(2));
    let mut cluster = model.cluster(&[(node, Silent)].into()).unwrap();
    assert_eq!(next_change(&cluster).unwrap().err(), Some(Wait::Spare(node)));
    cluster.observed.get_mut(&node).unwrap().is_empty = true;
    assert_eq!(next_change(&cluster).unwrap().err(), Some(Wait::Volume(node)));
}
