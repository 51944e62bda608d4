//! Runs plans against a model of a cluster, whose groups apply changes with the real [`Membership`].

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::{
    GroupId, NodeId,
    membership::{Membership, MembershipChange},
    shards::{MAP_GROUP, MapChange},
};
use raft_actor_client::Placeholder;
use raft_actor_testkit::seeds;

use super::{
    layout::{Group, Layout, Replica, owner},
    planner::{Goal, plan},
    step::{Next, Request, Step},
};

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    fn pick(&mut self, nodes: &BTreeSet<NodeId>, count: usize) -> BTreeSet<NodeId> {
        let mut rest = Vec::from_iter(nodes.iter().copied());
        (0..count.min(nodes.len())).map(|_| rest.swap_remove(self.below(rest.len()))).collect()
    }
}

fn address(node: NodeId) -> String {
    format!("127.0.0.1:{node}")
}

fn membership(voters: &BTreeSet<NodeId>) -> Membership {
    Membership::new(voters.iter().map(|node| (*node, address(*node)))).unwrap()
}

#[derive(Clone, Default)]
struct Model {
    groups: BTreeMap<GroupId, Membership>,
    leaders: BTreeMap<GroupId, NodeId>,
    shards: BTreeMap<GroupId, usize>,
    down: BTreeSet<NodeId>,
    lost: BTreeSet<(GroupId, NodeId)>,
    behind: BTreeSet<(GroupId, NodeId)>,
    wanted: BTreeMap<GroupId, usize>,
    /// How many voters the data groups have replaced.
    moves: usize,
}

impl Model {
    /// Returns a cluster whose groups have `size` voters each, and sometimes a leftover learner.
    fn new(random: &mut Random, size: usize) -> Model {
        let nodes = BTreeSet::from_iter((1..=(size + random.below(5)) as u64).map(NodeId));
        let mut model = Model::default();
        for id in (0..2 + random.below(9) as u32).map(GroupId) {
            let voters = random.pick(&nodes, size);
            let count = if id == MAP_GROUP { nodes.len() } else { usize::from(random.below(4) == 0) };
            let learners = random.pick(&nodes, count).into_iter();
            let members = learners.fold(membership(&voters), |all, it| all.with_learner(it, address(it)));
            let leader = *random.pick(&voters, 1).first().unwrap();
            model.groups.insert(id, members.with_priority(leader, 1 + (random.below(9) / 8) as u8).unwrap());
            model.leaders.insert(id, leader);
            model.shards.extend((id != MAP_GROUP).then(|| (id, 20 + random.below(3))));
        }
        model
    }

    fn replica(&self, id: GroupId, node: NodeId) -> Replica {
        match (id, node) {
            _ if self.down.contains(&node) || owner(node) != node => Replica::Down("down".to_owned()),
            key if self.lost.contains(&key) => Replica::Lost,
            key if self.behind.contains(&key) => Replica::Behind("behind".to_owned()),
            _ => Replica::Ready,
        }
    }

    fn working_voters(&self, id: GroupId) -> Vec<NodeId> {
        self.groups[&id].voters().into_iter().filter(|it| self.replica(id, *it) == Replica::Ready).collect()
    }

    fn tolerance(&self, id: GroupId) -> Option<usize> {
        self.working_voters(id).len().checked_sub(self.groups[&id].voters().len() / 2 + 1)
    }

    fn layout(&self) -> Layout {
        let group = |(&id, members): (&GroupId, &Membership)| {
            let (working, leader) = (self.working_voters(id), self.leaders[&id]);
            let group = Group {
                voters: members.voters(),
                awaited: members.pending_promotions().clone(),
                wanted: self.wanted.get(&id).copied().unwrap_or(0),
                replicas: members.nodes().map(|node| (node, self.replica(id, node))).collect(),
                priorities: members.priorities(),
                leadership: working
                    .first()
                    .map(|first| (if working.contains(&leader) { leader } else { *first }, working.clone())),
                obstacle: self.tolerance(id).is_none().then(|| "no quorum".to_owned()),
                shards: self.shards.get(&id).copied().unwrap_or(0),
                ..Group::default()
            };
            (id, group)
        };
        let unfit = self.down.iter().chain(self.lost.iter().map(|(_, node)| node));
        Layout {
            groups: self.groups.iter().map(group).collect(),
            addresses: self.groups[&MAP_GROUP].nodes().map(|it| (owner(it), address(owner(it)))).collect(),
            unfit: unfit.map(|node| (*node, format!("node {node} is unfit"))).collect(),
            ..Layout::default()
        }
    }

    /// Returns the number of voters of a group, including awaited ones, and those that placeholders stand
    /// for.
    fn size(&self, id: GroupId) -> usize {
        let reserved =
            self.groups[&id].nodes().filter(|it| Placeholder::of(*it).is_some_and(|it| it.is_voter));
        self.groups[&id].voters().len() + self.groups[&id].pending_promotions().len() + reserved.count()
    }

    /// Applies a request, and checks that it costs no fault tolerance. Returns whether it was accepted.
    fn apply(&mut self, request: Request) -> bool {
        match request {
            Request::Members(id, change) => {
                let before = self.groups[&id].clone();
                let Ok(after) = before.apply(&MembershipChange::try_from(*change).unwrap()) else {
                    return false;
                };
                let (size, tolerance) = (self.size(id), self.tolerance(id));
                self.behind.extend(after.nodes().filter(|it| !before.contains(*it)).map(|it| (id, it)));
                self.lost.retain(|(group, node)| *group != id || after.contains(*node));
                self.moves += if id == MAP_GROUP { 0 } else { (&after.voters() - &before.voters()).len() };
                self.groups.insert(id, after);
                if self.size(id) < size {
                    assert_eq!(Some(&self.size(id)), self.wanted.get(&id), "group {id} keeps its size");
                    assert!(self.tolerance(id).is_some(), "group {id} keeps its quorum");
                } else {
                    assert!(self.size(id) == size || self.wanted.contains_key(&id));
                    assert!(self.tolerance(id) >= tolerance, "group {id} keeps its fault tolerance");
                }
            }
            Request::Size(id, voters) => drop(self.wanted.insert(id, voters)),
            Request::Leader(id, to) => drop(self.leaders.insert(id, to)),
            Request::Map(MapChange::Join { group, .. }) if self.groups.contains_key(&group) => return false,
            Request::Map(MapChange::Join { group, members }) => {
                assert_eq!(members.len(), self.size(GroupId(1)));
                self.groups.insert(group, membership(&members));
                self.leaders.insert(group, *members.first().unwrap());
                self.shards.insert(group, 0);
            }
            Request::Map(_) => {
                let (total, count): (usize, usize) = (self.shards.values().sum(), self.shards.len());
                self.shards.values_mut().zip(0..).for_each(|(shards, at)| *shards = (total + at) / count);
            }
        }
        true
    }

    /// Sends at most `budget` requests, in any order that the executor allows. Returns whether it finished.
    fn run(&mut self, goal: &Goal, random: &mut Random, mut budget: usize) -> bool {
        let mut steps = plan(&self.layout(), goal).unwrap().steps;
        while !steps.is_empty() && budget > 0 {
            let at = random.below(steps.iter().take_while(|step| steps[0].can_overlap(step)).count().max(1));
            match steps[at].next(&self.layout()) {
                Next::Done => drop(steps.remove(at)),
                Next::Send(mut requests) => {
                    assert!(self.apply(requests.swap_remove(random.below(requests.len()))), "{}", steps[at]);
                    budget -= 1;
                    if matches!(steps[at], Step::RecordSize { .. }) {
                        steps.remove(at);
                    }
                }
                Next::Copy(_) => assert!(self.behind.pop_first().is_some()),
                stuck => panic!("{}: {stuck:?}", steps[at]),
            }
        }
        steps.is_empty()
    }

    /// Interrupts the command a few times, lets it finish, and checks that a repeat has nothing to do.
    fn finish(&mut self, goal: &Goal, random: &mut Random) {
        for _ in 0..random.below(4) {
            let budget = random.below(10);
            self.run(goal, random, budget);
        }
        assert!(self.run(goal, random, 1000));
        let mut steps = plan(&self.layout(), goal).unwrap().steps;
        steps.retain(|step| !matches!(step, Step::RecordSize { group: MAP_GROUP, .. }));
        assert_eq!(steps, []);
    }

    fn loads(&self, nodes: &BTreeSet<NodeId>) -> Vec<usize> {
        let data = || self.groups.values().skip(1);
        nodes.iter().map(|node| data().filter(|members| members.is_voter(*node)).count()).collect()
    }
}

/// Names the seed if its test fails.
fn for_each_seed(test: impl Fn(&mut Random) + std::panic::RefUnwindSafe) {
    for seed in 0..seeds(100) {
        assert!(std::panic::catch_unwind(|| test(&mut Random(seed))).is_ok(), "seed {seed}");
    }
}

fn spread_with(nodes: impl Iterator<Item = u64>) -> Goal {
    Goal::Spread(nodes.map(|node| (NodeId(node), address(NodeId(node)))).collect())
}

#[test]
fn an_interrupted_spread_ends_even_and_moves_no_more_replicas_than_necessary() {
    for_each_seed(|random| {
        let size = [1, 2, 3, 3, 5][random.below(5)];
        let mut model = Model::new(random, size);
        let (before, new) = (model.clone(), random.below(5));
        model.finish(&spread_with(20..20 + new as u64), random);

        let nodes = model.layout().nodes();
        assert_eq!(nodes.len(), before.layout().nodes().len() + new);
        let loads = model.loads(&nodes);
        let (fewest, most) = (*loads.iter().min().unwrap(), *loads.iter().max().unwrap());
        assert!(fewest > 0 && most - fewest <= 1, "{loads:?}");
        assert!(model.layout().has_even_shards());
        assert!(model.groups.values().skip(1).all(|members| members.learners().is_empty()));

        // Each move must lower a load that was too high, and raise one that was too low.
        let mut unmoved = model.clone();
        unmoved.groups.extend(before.groups);
        let excess = unmoved.loads(&nodes).into_iter().map(|load| load.saturating_sub(most));
        let lack = unmoved.loads(&nodes).into_iter().map(|load| fewest.saturating_sub(load));
        assert_eq!(model.moves, excess.sum::<usize>().max(lack.sum()));
    });
}

#[test]
fn an_interrupted_drain_moves_only_the_replicas_of_its_nodes_even_if_one_is_down() {
    for_each_seed(|random| {
        let size = [1, 3, 3, 5][random.below(4)];
        let mut model = Model::new(random, size);
        let (nodes, count) = (model.layout().nodes(), 1 + random.below(3));
        let drained = random.pick(&nodes, count);
        let (goal, count) = (Goal::Drain(drained.clone()), random.below(3));
        model.down = random.pick(&drained, count);
        let has_quorums = model.groups.keys().all(|id| model.tolerance(*id).is_some());
        if !has_quorums || nodes.len() - drained.len() < size {
            return assert!(plan(&model.layout(), &goal).is_err());
        }
        let replicas: usize = model.loads(&drained).iter().sum();
        model.finish(&goal, random);
        assert_eq!((model.layout().nodes(), model.moves), (&nodes - &drained, replicas));
        assert!(model.groups.values().all(|members| members.nodes().all(|it| !drained.contains(&it))));
    });
}

#[test]
fn an_interrupted_resize_gives_every_group_the_new_size_and_removes_its_nodes() {
    for_each_seed(|random| {
        let [size, voters] = [(); 2].map(|()| [1, 2, 3, 3, 5][random.below(5)]);
        let mut model = Model::new(random, size);
        model.wanted = model.groups.keys().map(|id| (*id, size)).collect();
        let (nodes, count) = (model.layout().nodes(), random.below(3));
        let drained = random.pick(&nodes, count);
        model.down = random.pick(&drained, usize::from(size >= 3));
        let goal = Goal::Resize { voters, group: None, drained: drained.clone() };
        if nodes.len() - drained.len() < voters {
            return assert!(plan(&model.layout(), &goal).is_err());
        }
        model.finish(&goal, random);
        assert_eq!(model.layout().nodes(), &nodes - &drained);
        for (id, members) in &model.groups {
            assert_eq!((members.voters().len(), model.wanted[id]), (voters, voters), "group {id}");
            assert!(*id == MAP_GROUP || members.learners().is_empty());
        }
    });
}

#[test]
fn spread_restores_the_wanted_size_and_drain_never_goes_below_it() {
    for_each_seed(|random| {
        let mut model = Model::new(random, 5);
        model.wanted = model.groups.keys().map(|id| (*id, 3)).collect();
        let nodes = model.layout().nodes();
        let too_many = Goal::Drain(random.pick(&nodes, nodes.len() - 2));
        assert!(plan(&model.layout(), &too_many).unwrap_err().to_string().ends_with("shard spread`"));
        model.finish(&Goal::Drain(random.pick(&nodes, nodes.len() - 3)), random);
        assert!(model.groups.values().all(|members| members.voters().len() == 3));

        for members in model.groups.values_mut().skip(1) {
            let count = 1 + random.below(3);
            *members = membership(&random.pick(&members.voters(), count));
        }
        let new = random.below(3) as u64;
        model.finish(&spread_with(20..20 + new), random);
        assert!(model.groups.values().all(|members| members.voters().len() == 3));
    });
}

#[test]
fn a_node_that_dies_during_its_repair_costs_no_group_a_voter() {
    for_each_seed(|random| {
        let mut model = Model::new(random, 3);
        let nodes = model.layout().nodes();
        let dead = *model.groups[&GroupId(1)].voters().first().unwrap();
        for members in model.groups.values_mut().filter(|members| members.is_voter(dead)) {
            *members = members.apply(&MembershipChange::new().demote(dead).promote_when_ready(dead)).unwrap();
        }
        let other = *nodes.iter().find(|node| **node != dead).unwrap();
        for goal in [spread_with(20..21), Goal::Drain([other].into())] {
            assert!(plan(&model.layout(), &goal).unwrap_err().to_string().contains("awaits its vote"));
        }
        model.down.insert(dead);
        if nodes.len() == 3 {
            return assert!(plan(&model.layout(), &Goal::Drain([dead].into())).is_err());
        }
        model.finish(&Goal::Drain([dead].into()), random);
        assert!(model.groups.values().all(|members| members.voters().len() == 3 && !members.contains(dead)));
    });
}

#[test]
fn an_interrupted_rebuild_restores_every_role_or_gives_way_to_a_drain() {
    for_each_seed(|random| {
        let size = [3, 5][random.below(2)];
        let mut model = Model::new(random, size);
        let (before, nodes) = (model.groups.clone(), model.layout().nodes());
        let lost = random.pick(&nodes, size / 2);
        for (id, members) in &before {
            model.lost.extend(members.nodes().filter(|it| lost.contains(it)).map(|it| (*id, it)));
        }
        let (goal, budget) = (Goal::Rebuild(lost.clone()), random.below(20));
        if !model.run(&goal, random, budget) && nodes.len() - lost.len() >= size && random.below(2) == 0 {
            model.finish(&Goal::Drain(lost.clone()), random);
            let remaining = &nodes - &lost;
            return assert!(model.groups.values().all(|it| it.nodes().all(|node| remaining.contains(&node))));
        }
        model.finish(&goal, random);
        assert!(model.lost.is_empty());
        for (id, members) in before {
            assert_eq!(model.groups[&id].members(), members.members(), "group {id}");
        }
    });
}

#[test]
fn of_two_commands_that_promote_the_same_learner_only_one_removes_a_voter() {
    let mut model = Model::default();
    for id in [MAP_GROUP, GroupId(1)] {
        let members = membership(&[1, 2, 3].map(NodeId).into()).with_learner(NodeId(4), address(NodeId(4)));
        model.groups.insert(id, members);
        model.leaders.insert(id, NodeId(3));
    }
    let steps = [1, 2].map(|node| plan(&model.layout(), &Goal::Drain([NodeId(node)].into())).unwrap().steps);
    let [first, second] = steps.each_ref().map(|steps| match steps[0].next(&model.layout()) {
        Next::Send(mut requests) => requests.remove(0),
        other => panic!("{other:?}"),
    });
    assert!(model.apply(first) && !model.apply(second));
    assert!(matches!(steps[1][0].next(&model.layout()), Next::Replan));
}

#[test]
fn two_resizes_that_keep_different_voters_never_leave_too_few() {
    let next = |model: &Model, drained: [u64; 2]| {
        let goal = Goal::Resize { voters: 3, group: None, drained: drained.map(NodeId).into() };
        let steps = plan(&model.layout(), &goal).map(|plan| plan.steps).unwrap_or_default();
        steps.iter().find_map(|step| match step.next(&model.layout()) {
            Next::Send(mut requests) if !matches!(step, Step::RecordSize { .. }) => requests.pop(),
            _ => None,
        })
    };
    for_each_seed(|random| {
        let mut model = Model::default();
        for id in [MAP_GROUP, GroupId(1)] {
            model.groups.insert(id, membership(&(1..=5).map(NodeId).collect()));
            model.leaders.insert(id, NodeId(1));
            model.wanted.insert(id, 3);
        }
        // Each command observes and sends in turn, so the other one can come in between.
        let mut requests = [None, None];
        for command in (0..20).map(|_| random.below(2)) {
            match requests[command].take() {
                None => requests[command] = next(&model, [[4, 5], [2, 3]][command]),
                Some(Request::Members(id, change)) => {
                    let after = model.groups[&id].apply(&MembershipChange::try_from(*change).unwrap());
                    model.groups.extend(after.ok().map(|after| (id, after)));
                }
                Some(_) => {}
            }
            assert!(model.groups.values().all(|it| it.voters().len() >= 3), "{:?}", model.groups);
        }
    });
}

#[test]
fn shards_do_not_move_between_groups_that_tolerate_different_numbers_of_failures() {
    let mut model = Model::default();
    for (id, voters, shards) in [(0, &[1, 2, 3][..], 0), (1, &[1, 2, 3], 30), (2, &[1], 2)] {
        model.groups.insert(GroupId(id), membership(&voters.iter().copied().map(NodeId).collect()));
        model.leaders.insert(GroupId(id), NodeId(1));
        model.shards.insert(GroupId(id), shards);
    }
    let plan = plan(&model.layout(), &spread_with(4..7)).unwrap();
    assert!(!plan.steps.iter().any(|step| matches!(step, Step::BalanceShards | Step::StartGroup { .. })));
    assert!(plan.notes[0].starts_with("the shards stay"));
}

/// Returns a cluster whose two data groups run on three of its five nodes, and have uneven shards.
fn five_nodes() -> Model {
    let (mut model, three) = (Model::default(), membership(&[1, 2, 3].map(NodeId).into()));
    let all = [4, 5].map(NodeId).into_iter().fold(three.clone(), |all, it| all.with_learner(it, address(it)));
    for (id, members, shards) in [(0, all, 0), (1, three.clone(), 30), (2, three, 2)] {
        model.groups.insert(GroupId(id), members);
        model.leaders.insert(GroupId(id), NodeId(1));
        model.shards.insert(GroupId(id), shards);
    }
    model
}

#[test]
fn a_move_is_not_done_if_another_node_has_got_the_vote() {
    let mut model = five_nodes();
    let (moves, remove) = ([(NodeId(3), NodeId(5))].into(), BTreeSet::new());
    let step = Step::MoveReplicas { group: GroupId(1), moves, remove };
    let members = membership(&[1, 2, 4].map(NodeId).into()).with_learner(NodeId(5), address(NodeId(5)));
    model.groups.insert(GroupId(1), members);
    assert!(matches!(step.next(&model.layout()), Next::Replan));
}

#[test]
fn shards_wait_for_a_voter_that_is_behind() {
    let mut model = five_nodes();
    assert!(matches!(Step::BalanceShards.next(&model.layout()), Next::Send(_)));
    model.behind.insert((GroupId(2), NodeId(3)));
    assert!(matches!(Step::BalanceShards.next(&model.layout()), Next::Copy(_)));
}

#[test]
fn plans_wait_for_replicas_that_have_not_started_and_for_a_backup() {
    let mut layout = five_nodes().layout();
    layout
        .groups
        .get_mut(&GroupId(2))
        .unwrap()
        .replicas
        .insert(NodeId(3), Replica::Down("starts".to_owned()));
    assert_eq!(plan(&layout, &Goal::Rebuild([NodeId(3)].into())).unwrap_err().to_string(), "group 2: starts");
    layout.awaits_backup = true;
    assert!(plan(&layout, &spread_with(6..7)).unwrap_err().to_string().contains("shard recover"));
}

#[test]
fn plans_wait_for_a_successor_unless_they_drain_a_node_that_ends_the_succession() {
    let mut layout = five_nodes().layout();
    layout.successors.insert(NodeId(3), NodeId(4));
    let accepts =
        |layout: &Layout| [2, 3, 4].map(|it| plan(layout, &Goal::Drain([NodeId(it)].into())).is_ok());
    assert_eq!(accepts(&layout), [false, true, false]);
    layout.unfit.insert(NodeId(4), "down".to_owned());
    assert_eq!(accepts(&layout), [false, true, true]);
    layout.only_marked.insert(NodeId(4));
    assert_eq!(accepts(&layout), [false, true, false]);
}

#[test]
fn resize_refuses_unknown_sizes_nodes_with_priority_zero_and_the_loss_of_a_quorum() {
    let mut model = five_nodes();
    let refusal = |model: &Model, voters, drained: &[u64]| {
        let goal =
            Goal::Resize { voters, group: None, drained: drained.iter().copied().map(NodeId).collect() };
        plan(&model.layout(), &goal).err().map(|it| it.to_string()).unwrap_or_default()
    };
    assert!(refusal(&model, 5, &[]).contains("no leader reports a wanted size"));
    model.wanted = model.groups.keys().map(|id| (*id, 3)).collect();
    assert_eq!(refusal(&model, 5, &[]), "");
    model.groups.insert(MAP_GROUP, model.groups[&MAP_GROUP].clone().with_priority(NodeId(5), 0).unwrap());
    assert!(refusal(&model, 5, &[]).contains("would be 4"));
    model.groups.values_mut().for_each(|it| *it = membership(&(1..=5).map(NodeId).collect()));
    model.down = [1, 2].map(NodeId).into();
    assert!(refusal(&model, 3, &[4, 5]).ends_with("start or remove nodes 1, 2"));
}

#[test]
fn a_drain_gives_a_learner_with_priority_zero_a_vote_only_if_no_other_node_can_take_it() {
    for (down, voters) in [(None, [1, 2, 5]), (Some(2), [1, 2, 5]), (Some(5), [1, 2, 4])] {
        let mut model = five_nodes();
        model.groups.insert(MAP_GROUP, model.groups[&MAP_GROUP].clone().with_priority(NodeId(4), 0).unwrap());
        model.down.extend(down.map(NodeId));
        model.finish(&Goal::Drain([NodeId(3)].into()), &mut Random(1));
        for (id, members) in &model.groups {
            assert_eq!(members.voters(), BTreeSet::from(voters.map(NodeId)), "group {id}, {down:?} is down");
        }
    }
}

#[test]
fn a_drain_uses_as_few_learners_with_priority_zero_as_it_can_and_names_them() {
    for (down, has_copy, used) in [(None, None, 4), (Some(4), None, 5), (None, Some(5), 5)] {
        let (mut model, goal) = (five_nodes(), Goal::Drain([NodeId(3)].into()));
        for node in [4, 5].map(NodeId) {
            model.groups.insert(MAP_GROUP, model.groups[&MAP_GROUP].clone().with_priority(node, 0).unwrap());
        }
        if let Some(node) = has_copy.map(NodeId) {
            let members = model.groups[&GroupId(1)].clone().with_learner(node, address(node));
            model.groups.insert(GroupId(1), members);
        }
        model.down.extend(down.map(NodeId));
        let notes = plan(&model.layout(), &goal).unwrap().notes;
        model.finish(&goal, &mut Random(1));
        for (id, members) in &model.groups {
            assert_eq!(members.voters(), BTreeSet::from([1, 2, used].map(NodeId)), "group {id}");
        }
        assert!(
            notes.len() == 1 && notes[0].starts_with(&format!("node {used} has priority 0")),
            "{notes:?}"
        );
    }
}

#[test]
fn after_spread_each_node_leads_one_data_group() {
    let mut model = Model::default();
    for id in (0..=4).map(GroupId) {
        model.groups.insert(id, membership(&[1, 2, 3].map(NodeId).into()));
        model.leaders.insert(id, NodeId(1));
        model.shards.insert(id, if id == MAP_GROUP { 0 } else { 64 });
    }
    for new in [4..7, 7..13] {
        model.finish(&spread_with(new), &mut Random(1));
        let mut leaders =
            Vec::from_iter(model.layout().data_groups().map(|it| it.1.leadership.clone().unwrap().0));
        leaders.sort_unstable();
        assert_eq!(leaders, Vec::from_iter(model.layout().nodes()));
    }
}
