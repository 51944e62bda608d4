// A service for clients in other languages, and for browsers.

use std::collections::BTreeMap;

use actix_web::middleware::DefaultHeaders;
use raft_service::{
    Error, EventStream, Feed, FeedEvent, FeedView, IdempotencyKey, LastEventId, Position, Queries, Service,
    StateMachine, StrictJson, web,
};
use serde::{Deserialize, Serialize};

// ANCHOR: types
use schemars::JsonSchema;

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
enum Command {
    Buy(Buy),
    Cancel { show: String, reason: serde_json::Value },
}

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
struct Buy {
    show: String,
    seats: u8,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Outcome {
    Sold { ticket: u64 },
    SoldOut,
    Cancelled,
}

/// Asks how many seats of a show are sold.
#[derive(Serialize, Deserialize, JsonSchema)]
struct Seats {
    show: String,
}
// ANCHOR_END: types

const SEATS_MAX: u32 = 5000;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Tickets {
    sold: BTreeMap<String, u32>,
    last_ticket: u64,
    sales: Feed<u64>,
}

impl StateMachine for Tickets {
    type Command = Command;
    type Output = Outcome;

    fn apply(&mut self, at: Position, command: Command) -> Outcome {
        let Buy { show, seats } = match command {
            Command::Buy(order) => order,
            Command::Cancel { show, .. } => {
                self.sold.remove(&show);
                return Outcome::Cancelled;
            }
        };
        let sold = self.sold.entry(show).or_default();
        if *sold + u32::from(seats) > SEATS_MAX {
            return Outcome::SoldOut;
        }
        *sold += u32::from(seats);
        self.last_ticket += 1;
        self.sales.push(at, self.last_ticket);
        Outcome::Sold { ticket: self.last_ticket }
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.sales.view())
    }
}

impl Queries for Tickets {
    type Query = Seats;
    type Answer = u32;

    fn answer(&self, Seats { show }: Seats) -> u32 {
        self.sold.get(&show).copied().unwrap_or(0)
    }
}

#[actix_web::main]
async fn main() -> std::process::ExitCode {
    // ANCHOR: start
    let raft = Service::start(Tickets::default()).await;
    let raft = raft.with_openapi().with_client_routes();
    // ANCHOR_END: start
    raft.with_public_routes("/sales")
        .serve(|app| {
            let cors = DefaultHeaders::new().add(("access-control-allow-origin", "*"));
            app.service(web::resource("/sales").wrap(cors).get(sales));
            app.route("/users/{user}/tickets", web::post().to(buy));
        })
        .await
}

async fn sales(raft: Service<Tickets>, after: LastEventId) -> EventStream {
    EventStream::new(raft.follow(after.number()).await, |event: FeedEvent<u64>| Some(event.value))
}

async fn buy(
    raft: Service<Tickets>,
    key: IdempotencyKey,
    user: web::Path<String>,
    order: StrictJson<Buy>,
) -> Result<web::Json<Outcome>, Error> {
    Ok(web::Json(raft.write_once(key, user.as_str(), Command::Buy(order.0)).await?))
}
