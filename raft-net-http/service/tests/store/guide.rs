//! Own keys, a secondary index and the simulator.

use std::time::Duration;

use raft_actor_testkit::{Chance, FaultKind, Faults, Operation, Release, Workload, simulation::coverage};
use raft_service::{
    ClusterTime, Position,
    store::{
        self, AnyTable, CustomKey, Standalone, Store, StoreResult, Table, Transaction, View, newtype_key,
    },
};
use serde::{Deserialize, Serialize};

use super::{ITEMS, count};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct OrderId(u64);
newtype_key!(OrderId(u64));

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    customer: String,
    day: u32,
}

const ORDERS: Table<OrderId, Order> = Table::new("orders");
const BY_CUSTOMER: Table<(String, u32, OrderId), ()> = Table::new("by_customer");

/// Sets or removes an order. No other function changes these two tables.
fn put_order(tables: &mut Transaction, id: OrderId, order: Option<Order>) -> StoreResult<()> {
    if let Some(old) = tables.get(ORDERS, &id)? {
        tables.remove(BY_CUSTOMER, &(old.customer, old.day, id))?;
    }
    let Some(order) = order else { return tables.remove(ORDERS, &id).map(drop) };
    tables.insert(ORDERS, &id, &order)?;
    tables.insert(BY_CUSTOMER, &(order.customer, order.day, id), &())
}

/// Returns a customer's orders, the newest first.
fn orders_of(tables: &View, customer: &str) -> StoreResult<Vec<OrderId>> {
    tables.starting_with(BY_CUSTOMER, customer)?.rev().map(|row| Ok(row?.0.2)).collect()
}

struct Orders;

impl Store for Orders {
    type Command = (OrderId, Option<Order>);
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&ORDERS, &BY_CUSTOMER];

    fn apply(tables: &mut Transaction, _: Position, (id, order): Self::Command) -> StoreResult<()> {
        put_order(tables, id, order)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

fn random_order(chance: &mut Chance) -> (OrderId, Option<Order>) {
    let order =
        Order { customer: chance.pick(&["ann", "anna", "bob"]).to_string(), day: chance.below(5) as u32 };
    (OrderId(chance.below(30)), (!chance.once_in(4)).then_some(order))
}

#[test]
fn the_index_follows_changed_and_removed_orders() {
    let mut store = Standalone::<Orders>::new();
    let order = |customer: &str, day| Some(Order { customer: customer.into(), day });
    let commands = [(1, order("ann", 9)), (2, order("ann", 3)), (3, order("anna", 3)), (4, order("bob", 1))];
    for (id, order) in commands.into_iter().chain([(4, order("ann", 3)), (5, order("ann", 1)), (5, None)]) {
        store.apply_at(ClusterTime(0), (OrderId(id), order)).unwrap();
    }
    let tables = store.view();
    assert_eq!(orders_of(&tables, "ann").unwrap(), [1, 4, 2].map(OrderId));
    assert_eq!(orders_of(&tables, "bob").unwrap(), []);
    assert_eq!(tables.starting_with(BY_CUSTOMER, &("ann".to_owned(), 3)).unwrap().count(), 2);
    assert_eq!(tables.starting_with(BY_CUSTOMER, &"anna".to_owned()).unwrap().count(), 1);
    // A triple has the bytes of nested pairs, and a newtype those of its content.
    let nested = Table::<(String, (u32, u64)), ()>::new("by_customer");
    assert_eq!(tables.get(nested, &("ann".to_owned(), (9, 1))).unwrap(), Some(()));
}

#[test]
fn a_custom_key_can_refuse_a_stored_one() {
    #[derive(Debug)]
    struct Even(u64);
    impl CustomKey for Even {
        type Stored = u64;
        fn to_stored(&self) -> u64 {
            self.0
        }
        fn from_stored(number: u64) -> Option<Even> {
            number.is_multiple_of(2).then_some(Even(number))
        }
    }
    let mut store = Standalone::<Orders>::new();
    store.apply_at(ClusterTime(0), (OrderId(1), Some(Order { customer: "ann".into(), day: 1 }))).unwrap();
    let error =
        store.view().range(Table::<Even, Order>::new("orders"), ..).unwrap().next().unwrap().unwrap_err();
    assert!(error.to_string().contains("its key has another type"), "{error}");
}

#[test]
fn an_error_undoes_only_its_own_command() {
    struct Careless;
    impl Store for Careless {
        type Command = bool;
        type Output = ();
        const TABLES: &[&dyn AnyTable] = &[&ITEMS];
        fn apply(tables: &mut Transaction, at: Position, fails: bool) -> StoreResult<()> {
            tables.insert(ITEMS, "apple", &super::Item { count: at.id.index.0, ..Default::default() })?;
            let _ignored = fails.then(|| tables.get(ORDERS, &OrderId(1)));
            Ok(())
        }

        fn is_refusal(_: &Self::Output) -> bool {
            false
        }
    }
    let mut store = Standalone::<Careless>::new();
    store.apply_at(ClusterTime(0), false).unwrap();
    assert!(store.apply_at(ClusterTime(0), true).unwrap_err().to_string().contains("`orders` is unknown"));
    assert_eq!(count(&store.view(), "apple"), 1);
}

struct Customers;

impl Workload for Customers {
    type Machine = Standalone<Orders>;
    type Query = &'static str;
    type Answer = Vec<OrderId>;

    fn machine(&self) -> Standalone<Orders> {
        Standalone::new()
    }

    fn next(&self, _: u64, _: u64, chance: &mut Chance) -> Operation<(OrderId, Option<Order>), &'static str> {
        if chance.once_in(2) { Operation::Read("ann") } else { Operation::Write(random_order(chance)) }
    }

    fn read(store: &Standalone<Orders>, customer: &&str) -> Vec<OrderId> {
        orders_of(&store.view(), customer).unwrap()
    }
}

#[test]
fn the_orders_survive_faults() {
    store::simulation(Customers).check(1..=3);
}

#[test]
fn a_simulated_store_survives_the_faults_of_its_disk() {
    let kinds = [FaultKind::CrashMany, FaultKind::BrokenDisk, FaultKind::BitFlip, FaultKind::LostDatabase];
    let faults =
        kinds.into_iter().fold(Faults::none(), |faults, kind| faults.with(kind, 1)).with_full_disks(1);
    let simulation = store::simulation(Customers).faults(faults).duration(Duration::from_secs(15));
    let total = simulation.check(1..=raft_actor_testkit::seeds(4));
    let minimum =
        [(coverage::ACKNOWLEDGED, 100), (coverage::ALL_DISKS_FULL, 1), (FaultKind::CrashMany.name(), 1)];
    assert_eq!(total.below(&minimum), Vec::<String>::new());
    assert_eq!(simulation.run(1), simulation.run(1));
}

/// Adds the index in a rolling upgrade. The new build writes it at once, without a version.
struct Upgrade<const LOGS_ROWS: bool>;

struct Build<const VERSION: u32, const LOGS_ROWS: bool>;

impl<const VERSION: u32, const LOGS_ROWS: bool> Store for Build<VERSION, LOGS_ROWS> {
    type Command = (OrderId, Option<Order>);
    type Output = ();
    const TABLES: &[&dyn AnyTable] = if VERSION == 1 { &[&ORDERS] } else { Orders::TABLES };
    const VERSION: u32 = VERSION;
    const LOGS_ROWS: bool = LOGS_ROWS;

    fn apply(tables: &mut Transaction, _: Position, (id, order): Self::Command) -> StoreResult<()> {
        match order {
            order if VERSION == 2 => put_order(tables, id, order),
            Some(order) => tables.insert(ORDERS, &id, &order),
            None => tables.remove(ORDERS, &id).map(drop),
        }
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

impl<const LOGS_ROWS: bool> Workload for Upgrade<LOGS_ROWS> {
    type Machine = Release<Standalone<Build<1, LOGS_ROWS>>, Standalone<Build<2, LOGS_ROWS>>>;
    type Query = &'static str;
    type Answer = usize;

    fn previous_machine(&self) -> Option<Self::Machine> {
        Some(Release::Previous(Standalone::new()))
    }

    fn machine(&self) -> Self::Machine {
        Release::Current(Standalone::new())
    }

    fn next(
        &self,
        client: u64,
        number: u64,
        chance: &mut Chance,
    ) -> Operation<(OrderId, Option<Order>), &'static str> {
        Customers.next(client, number, chance)
    }

    fn read(store: &Self::Machine, _: &&str) -> usize {
        match store {
            Release::Previous(store) => store.view().range(ORDERS, ..).unwrap().count(),
            Release::Current(store) => store.view().range(ORDERS, ..).unwrap().count(),
        }
    }
}

#[test]
fn a_changed_rule_splits_only_the_replicas_of_a_store_that_logs_commands() {
    store::simulation(Upgrade::<true>).check(1..=2);
    let failure = store::simulation(Upgrade::<false>).run(1).unwrap_err();
    assert_eq!(failure.violation.invariant, raft_actor_testkit::simulation::SAME_STATE);
}
