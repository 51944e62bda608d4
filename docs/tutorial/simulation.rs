use raft_actor_testkit::{Chance, Operation, Workload};
use raft_service::store::{self, Standalone};

use super::{Command, ORDERS, PRODUCTS, Shop};

const STOCK: u64 = 5;

struct Customers;

impl Workload for Customers {
    type Machine = Standalone<Shop>;
    type Query = ();
    type Answer = u64;

    fn machine(&self) -> Standalone<Shop> {
        Standalone::new()
    }

    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<Command, ()> {
        // All clients compete for one product, and turn to the next after ten operations.
        let (customer, product) = (format!("customer {client}"), format!("product {}", number / 10));
        match chance.below(4) {
            0 => Operation::Read(()),
            1 => Operation::Write(Command::Add { product, price: 300, stock: STOCK }),
            _ => Operation::Write(Command::Buy { customer, product, quantity: 1 + chance.below(3) }),
        }
    }

    fn read(shop: &Standalone<Shop>, (): &()) -> u64 {
        let tables = shop.view();
        let sold: u64 = tables.scan(ORDERS).rows().unwrap().map(|row| row.unwrap().1.quantity).sum();
        let gone: u64 = tables.scan(PRODUCTS).rows().unwrap().map(|row| STOCK - row.unwrap().1.stock).sum();
        assert!(sold == gone, "the orders do not match the stock");
        sold
    }
}

#[test]
fn the_shop_sells_only_what_it_has() {
    store::simulation(Customers).check(1..=3);
}
