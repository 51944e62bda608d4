//! The changes that the guide allows, each in a rolling upgrade, and the ways out of a build that does not
//! fit.

mod builds;

use std::{
    error::Error,
    sync::{Arc, Mutex, atomic::Ordering::SeqCst},
};

use raft_harness::any_program::raftctl;
use raft_service::{
    Settings,
    store::{self, Store},
    testing::Cluster,
};
use serde_json::{Value, json};

use self::builds::{First, Next, REFUSES_ZONE};
use crate::support::{connect, eventually, exchange, patient, slow_elections};

#[derive(Clone, Copy)]
enum Build {
    First,
    Edited,
    NewRules,
    NewSchema,
}

async fn serve<S: Store>(settings: Settings) -> Result<(), Box<dyn Error>> {
    let raft = store::builder::<S>().settings(patient(slow_elections(settings))).start().await?;
    tokio::spawn(raft.with_client_routes().serve(|_| {}));
    Ok(())
}

struct Site {
    cluster: Cluster<()>,
    next_build: Arc<Mutex<Build>>,
    last_id: u32,
}

impl Site {
    fn start() -> Site {
        let next_build = Arc::new(Mutex::new(Build::First));
        let shared = next_build.clone();
        let cluster = Cluster::start(async move |settings| {
            let build: Build = *shared.lock().unwrap();
            match build {
                Build::First => serve::<First<false>>(settings).await,
                Build::Edited => serve::<First<true>>(settings).await,
                Build::NewRules => serve::<Next<1>>(settings).await,
                Build::NewSchema => serve::<Next<2>>(settings).await,
            }
        });
        Site { cluster, next_build, last_id: 0 }
    }

    fn run(&self, node: u64, arguments: &str) -> Result<String, String> {
        let arguments = Vec::from_iter(["--json"].into_iter().chain(arguments.split(' ')));
        raftctl(&self.cluster.address(node), &arguments).map_err(|error| error.to_string())
    }

    fn rows(&self, arguments: &str) -> Vec<Value> {
        let lines: String = self.run(1, &format!("table {arguments}")).unwrap();
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Returns the status and the body.
    fn send(&self, node: u64, key: &str, command: &Value) -> (u16, Value) {
        let headers = ["content-type: application/json", &format!("idempotency-key: {key}")];
        let response = exchange(
            connect(&self.cluster.address(node)),
            "POST /raft/v1/write",
            &headers,
            &command.to_string(),
        );
        (response.status, response.json())
    }

    fn write(&self, key: &str, command: &Value) -> (u16, Value) {
        eventually(|| Some(self.send(1, key, command)).filter(|it| it.0 < 500))
    }

    fn register(&mut self, mail: &str) -> (u16, Value) {
        self.last_id += 1;
        self.write(&self.last_id.to_string(), &json!({"Register": [self.last_id, mail]}))
    }

    fn restart(&mut self, node: u64, build: Build) {
        *self.next_build.lock().unwrap() = build;
        self.cluster.restart(node);
    }

    fn await_health(&self) {
        self.run(1, "health --all-members --ignore-warnings --wait 2m").unwrap();
    }

    /// Each node leads once with the new build, and writes a row that the others read.
    fn ship(&mut self, build: Build) {
        for node in 1..=3 {
            self.restart(node, build);
            self.await_health();
            eventually(|| self.run(1, &format!("leader move {node}")).ok());
            assert_eq!(self.register(&format!("User{}@a", self.last_id)).0, 200);
            self.await_health();
        }
    }

    fn await_status(&self, text: &str) -> String {
        eventually(|| self.run(1, "status").ok().filter(|it| it.contains(text)))
    }
}

#[test]
fn each_change_of_the_guide_works_in_a_rolling_upgrade() {
    let mut site = Site::start();
    assert_eq!(site.register("Ada@a"), (200, json!({"Credit": 10})));

    // A rule, a command, an output, a table, a sequence and the name of a field.
    site.ship(Build::NewRules);
    assert_eq!(site.register("Bob@a"), (200, json!({"Credit": 20})));
    assert_eq!(site.write("note", &json!({"Note": "kept"})), (200, json!({"Noted": 1})));
    site.ship(Build::First);
    assert_eq!(site.register("Bob@a").0, 409);
    assert_eq!(site.register("no domain"), (200, json!({"Credit": 10})));
    let faulty: u32 = site.last_id;
    site.ship(Build::NewRules);
    assert_eq!(site.write("next note", &json!({"Note": "new"})), (200, json!({"Noted": 2})));
    assert_eq!(site.rows("get notes").len(), 2);

    // A new and a replaced index, a feed, an outbox, a field, and a dropped table. One row delays them.
    (1..=3).for_each(|node| site.restart(node, Build::NewSchema));
    let status: String = site.await_status("the function of the index `by_domain` has panicked");
    assert!(status.contains("raftctl table faulty users") && !status.contains("no domain"), "{status}");
    assert_eq!((site.register("Bob@a").0, site.register("Eve@b").0), (409, 200));
    assert_eq!(site.rows("get visits").len(), site.rows("get users").len());
    assert_eq!(Vec::from_iter(site.rows("faulty users").iter().map(|it| it["key"].clone())), [faulty]);
    site.rows(&format!("set users {faulty} --field mail=Joe@b"));
    eventually(|| site.run(1, "table get visits").err().filter(|it| it.contains("was dropped")));
    site.await_health();

    assert_eq!((site.register("BOB@a").0, site.register("Lee@b").0), (409, 200));
    let by_domain: Vec<Value> = site.rows("get by_domain b");
    assert_eq!(
        Vec::from_iter(by_domain.iter().map(|it| it["value"].get("rank").is_some())),
        [false, false, true]
    );
    assert_eq!([site.rows("get news").len(), site.rows("get welcomes").len()], [1, 1]);
    eventually(|| site.run(1, "compare").ok());
}

#[test]
fn a_wrong_index_fails_the_health_but_not_the_readiness_until_a_reindex() {
    let mut site = Site::start();
    site.register("Ada@a");
    (1..=3).for_each(|node| site.restart(node, Build::Edited));
    site.await_status("raftctl table reindex by_mail");
    site.run(1, "health --all-members --ignore-warnings").unwrap_err();
    for node in 1..=3 {
        eventually(|| {
            (exchange(connect(&site.cluster.address(node)), "GET /readyz", &[], "").status == 200)
                .then_some(())
        });
        let refused = || Some(site.send(node, "again", &json!({"Register": [9, "Ada@a"]})));
        let (status, _) =
            eventually(|| refused().filter(|it| it.0 < 500 || it.1.to_string().contains("`by_mail`")));
        assert_eq!(status, 503);
        assert!(site.run(node, "table get users").unwrap().contains("Ada@a"));
    }
    for (name, cause) in [("users", "is no index"), ("nothing", "no table or index is named")] {
        assert!(site.run(1, &format!("table reindex {name}")).unwrap_err().contains(cause));
    }

    assert_eq!(site.rows("reindex by_mail")[0]["correction"]["table"], "by_mail");
    site.await_health();
    assert_eq!((site.register("ADA@a").0, site.rows("get by_mail ada@a").len()), (409, 1));
}

#[test]
fn an_operator_sees_and_corrects_undecodable_rows_and_a_backup_works_meanwhile() {
    let (mut site, folder) = (Site::start(), tempfile::tempdir().unwrap());
    for mail in ["zone 1", "ada", "zone 2"] {
        site.register(mail);
    }
    REFUSES_ZONE.store(true, SeqCst);
    site.restart(1, Build::First);
    site.await_status("cannot decode a row of the table `users`");
    site.run(1, &format!("backup save {}", folder.path().join("backup").display())).unwrap();
    assert_eq!(site.register("bob").0, 200);
    let faulty: Vec<Value> = site.rows("faulty users");
    assert_eq!(Vec::from_iter(faulty.iter().map(|it| it["value"]["mail"].clone())), ["zone 1", "zone 2"]);

    site.rows("set users 1 --field mail=eve");
    site.rows("delete users 3");
    site.await_health();
    assert_eq!(Vec::from_iter(site.rows("get by_mail").iter().map(|it| it["key"].clone())), [2, 4, 1]);
}
