//! Orders with outboxes, and a feed that code and browsers follow.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
};

// ANCHOR: machine
use raft_service::{Feed, FeedView, NamedOutbox, Outbox, Position, StateMachine, outbox};
use serde::{Deserialize, Serialize};

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Shop {
    orders: Vec<String>,
    events: Feed<Ordered>,
    shipments: Outbox<Ordered>,
    mails: Outbox<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Ordered {
    item: String,
}

impl StateMachine for Shop {
    type Command = Ordered;
    type Output = Result<(), String>;
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("shipments" => shipments), outbox!("mails" => mails)];

    fn apply(&mut self, at: Position, order: Ordered) -> Result<(), String> {
        self.shipments.push(at, order.clone()).map_err(|full| full.to_string())?;
        // If the mail server has been down for long, the order matters more than its mail.
        let _ = self.mails.push(at, format!("Thank you for ordering {}.", order.item));
        self.orders.push(order.item.clone());
        self.events.push(at, order);
        Ok(())
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.events.view())
    }
}
// ANCHOR_END: machine
use raft_service::{Error, EventStream, FeedError, FeedEvent, LastEventId, Service, testing::Cluster, web};
use tokio::sync::mpsc;

/// Keeps a copy of the orders, until it has `count`.
async fn copy_orders(raft: &Service<Shop>, count: usize) -> Result<Vec<String>, Error> {
    // ANCHOR: follow
    loop {
        let (mut orders, last) = raft.read(|shop| (shop.orders.clone(), shop.events.last_number())).await?;
        let mut reader = raft.follow::<Ordered>(Some(last)).await?;
        loop {
            if orders.len() >= count {
                return Ok(orders);
            }
            match reader.next().await {
                Ok(event) => orders.push(event.value.item),
                Err(FeedError::Behind) => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
    // ANCHOR_END: follow
}

// ANCHOR: browser
async fn events(raft: Service<Shop>, after: LastEventId) -> EventStream {
    EventStream::new(raft.follow(after.number()).await, |event: FeedEvent<Ordered>| Some(event.value.item))
}
// ANCHOR_END: browser

#[derive(Clone)]
struct Warehouse(mpsc::UnboundedSender<(String, String)>);

impl Warehouse {
    async fn ship(&self, key: String, item: String) -> Result<(), mpsc::error::SendError<(String, String)>> {
        self.0.send((key, item))
    }
}

fn ship_orders(raft: &Service<Shop>, warehouse: Warehouse) {
    // ANCHOR: deliver
    raft.deliver_outbox("shipments", move |event: FeedEvent<Ordered>| {
        let warehouse = warehouse.clone();
        async move { Ok(warehouse.ship(event.idempotency_key(), event.value.item).await?) }
    });
    // ANCHOR_END: deliver
}

#[tokio::test]
async fn an_order_reaches_a_reader_a_browser_and_the_warehouse() {
    let (shipped, mut shipments) = mpsc::unbounded_channel();
    let cluster = Cluster::start(async move |mut settings| {
        // A busy machine must not cause an election, which would fail the write.
        settings.raft.election_timeout_min = std::time::Duration::from_millis(1500);
        settings.raft.election_timeout_max = std::time::Duration::from_millis(2500);
        let raft = Service::builder(Shop::default()).settings(settings).start().await?;
        ship_orders(&raft, Warehouse(shipped.clone()));
        tokio::spawn(raft.clone().serve(|app| _ = app.route("/events", web::get().to(events))));
        Ok(raft)
    });
    let leader = cluster.node(cluster.leader().await);
    let (copy, written) =
        tokio::join!(copy_orders(cluster.node(2), 1), leader.write(Ordered { item: "tea".into() }));
    assert_eq!((copy.unwrap(), written.unwrap()), (vec!["tea".to_owned()], Ok(())));
    let (key, item) = shipments.recv().await.unwrap();
    assert_eq!(item, "tea");

    let mut browser = TcpStream::connect(cluster.address(3)).unwrap();
    browser.write_all(b"GET /events?after=0 HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let mut lines = BufReader::new(browser).lines().map(Result::unwrap);
    // The history follows the number of the event.
    let id = format!("id: {}-", key.split('-').nth(1).unwrap());
    lines.find(|line| line.starts_with(&id)).unwrap();
    assert_eq!(lines.next().unwrap(), r#"data: "tea""#);
}
