use raft_service::{Error, Position, Service, StateMachine, tokio, web};

#[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Output = u64;

    // Every node applies the same commands in the same order.
    fn apply(&mut self, _: Position, amount: u64) -> u64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }
}

async fn add(raft: Service<Counter>, amount: web::Path<u64>) -> Result<String, Error> {
    Ok(format!("{}\n", raft.write(*amount).await?))
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let raft = Service::start(Counter::default()).await;
    raft.serve(|app| {
        app.route("/add/{n}", web::post().to(add));
    })
    .await
}
