//! The guide about clients in other processes, with a cluster of real processes.

use std::{
    error::Error,
    fs,
    path::Path,
    process::Command as Process,
    sync::LazyLock,
    time::{Duration, Instant},
};

// ANCHOR: imports
use raft_service::{Client, ClientConfig, ConnectOptions, connect, connect_named};
// ANCHOR_END: imports
use raft_actor_client::{HttpClient, internal::QUERY_PATH};
use raft_harness::any_program::Cluster;
use tokio::{sync::watch, task::JoinHandle, time::sleep};

use crate::{
    book::pages::read,
    guides::state_machine::{Bank, Command, Query},
    programs::program,
    session::{check_session, session_of},
};

static BANK: LazyLock<[&str; 1]> = LazyLock::new(|| [program("bank-clients")]);

async fn use_client(addresses: &[String]) -> Result<(u64, u64), Box<dyn Error>> {
    // ANCHOR: client
    let client: Client<Bank> = connect(addresses, ClientConfig::default()).await?;
    let balance = client.write(Command::Deposit("anna".into(), 10)).await??;
    let total = client.query(Query::Total).await?;
    // ANCHOR_END: client
    Ok((balance, total))
}

async fn use_producer(addresses: &[String]) -> Result<u64, Box<dyn Error>> {
    // ANCHOR: producer
    let producer = connect_named::<Bank>(addresses, "deposits", ClientConfig::default()).await?;
    // ANCHOR_END: producer
    Ok(producer.write_as(1, Command::Deposit("zoe".into(), 5)).await??)
}

async fn use_certificate(addresses: &[String], certs: &Path) -> Result<Client<Bank>, Box<dyn Error>> {
    // ANCHOR: certificates
    let options = ConnectOptions::default().with_certificates(certs.join("client"))?;
    let client: Client<Bank> = connect(addresses, options).await?;
    // ANCHOR_END: certificates
    Ok(client)
}

/// Connects with a token. This client knows only the authority of the nodes.
async fn use_token(addresses: &[String], certs: &Path) -> Result<Client<Bank>, Box<dyn Error>> {
    let known = tempfile::tempdir()?;
    fs::copy(certs.join("client/ca.pem"), known.path().join("ca.pem"))?;
    let token = fs::read_to_string(certs.join("client.token"))?;
    let options = ConnectOptions::default().with_certificates(known.path())?.with_token(&token);
    Ok(connect(addresses, options).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_programs_and_commands_of_the_guide_work() -> Result<(), Box<dyn Error>> {
    let cluster = Cluster::start_all(&*BANK, false);
    let session = session_of(&read("docs/src/guides/clients.md").text);
    check_session(&mut Process::new("bash"), &session.replace("localhost:7001", &cluster.addresses[0]));
    let anna = cluster.done(2, &["query", r#"{"Balance":"anna"}"#]).trim().parse::<u64>()?;
    assert_eq!(
        cluster.done(2, &["write", r#"{"Withdraw":["anna",1]}"#]),
        format!("{{\"Ok\":{}}}\n", anna - 1)
    );
    let total: u64 = cluster.done(3, &["query", "\"Total\""]).trim().parse()?;
    assert_eq!(use_client(&cluster.addresses[..3]).await?, (anna + 9, total + 10));
    for _ in 0..2 {
        assert_eq!(use_producer(&cluster.addresses[..3]).await?, 5, "the repeated row is applied once");
    }
    Ok(())
}

type Depositing = JoinHandle<(Vec<u64>, Duration)>;

/// Deposits 1 again and again. Returns the balance after each deposit, and the time of the longest call.
async fn deposit(client: Client<Bank>, stop: watch::Receiver<bool>) -> (Vec<u64>, Duration) {
    let (mut balances, mut longest) = (Vec::new(), Duration::ZERO);
    while !*stop.borrow() {
        let start = Instant::now();
        let balance = client.write(Command::Deposit("anna".into(), 1)).await.expect("a node accepts it");
        longest = longest.max(start.elapsed());
        balances.push(balance.expect("the balance is not too high"));
    }
    (balances, longest)
}

/// Starts four clients, which deposit 1 again and again until `stop`. Two have a certificate, and two a
/// token.
async fn start_clients(cluster: &Cluster<'_>, stop: &watch::Receiver<bool>) -> Vec<Depositing> {
    let (addresses, certs) = (&cluster.addresses[..3], cluster.credential(""));
    let mut clients = Vec::new();
    for _ in 0..2 {
        clients.push(use_certificate(addresses, &certs).await.expect("the certificate is accepted"));
        clients.push(use_token(addresses, &certs).await.expect("the token is accepted"));
    }
    clients.into_iter().map(|client| tokio::spawn(deposit(client, stop.clone()))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_of_a_remote_client_is_lost_or_doubled_when_the_leader_is_killed() {
    let mut cluster = Cluster::start_all(&*BANK, true);
    let (stop, stopped) = watch::channel(false);
    let clients = start_clients(&cluster, &stopped).await;
    for _ in 0..2 {
        sleep(Duration::from_millis(500)).await;
        // On a busy machine, an election can run at any time.
        let leader = raft_harness::wait_for(Duration::from_secs(60), "a leader", || {
            cluster.done(1, &["status"]).split(' ').nth(1)?.parse().ok()
        });
        cluster.stop(leader, "KILL");
        sleep(Duration::from_secs(1)).await;
        cluster.start(leader);
        cluster.done(1, &["health", "--wait", "1m"]);
    }
    stop.send(true).expect("the clients run");
    check_deposits(clients).await;
}

/// Checks that each deposit was applied once.
async fn check_deposits(clients: Vec<Depositing>) {
    let (mut balances, mut longest) = (Vec::new(), Duration::ZERO);
    for client in clients {
        let (more, time) = client.await.expect("the client does not panic");
        balances.extend(more);
        longest = longest.max(time);
    }
    assert!(!balances.is_empty(), "the clients have written");
    balances.sort_unstable();
    // Each deposit adds 1. If one were doubled, a balance would be missing. If one were lost, there would be
    // a balance twice.
    let expected: Vec<u64> = (1..=balances.len() as u64).collect();
    assert!(balances == expected, "{} deposits, highest balance {:?}", balances.len(), balances.last());
    println!("{} writes; the longest took {longest:?}", balances.len());
}

/// Returns whether a node uses its newest certificate.
fn uses_new_certificate(cluster: &Cluster<'_>, node: usize) -> bool {
    let url = format!("https://{}/livez", cluster.addresses[node - 1]);
    let output =
        Process::new("curl").args(["--silent", "--insecure", "--write-out", "%{certs}", &url]).output();
    let presented = String::from_utf8(output.expect("curl is installed").stdout).expect("the output is text");
    let newest = fs::read_to_string(cluster.credential(&format!("node-{node}/cert.pem")));
    presented.replace('\r', "").contains(newest.expect("the file exists").trim())
}

#[tokio::test(flavor = "multi_thread")]
async fn new_certificates_on_all_nodes_cause_no_election_and_no_failed_call() {
    // A busy machine must not cause an election either.
    let timeouts = [("RAFT_ELECTION_TIMEOUT_MIN_MS", "3000"), ("RAFT_ELECTION_TIMEOUT_MAX_MS", "5000")];
    let cluster = Cluster::start_with(&*BANK, true, &timeouts);
    let term = |summary: String| {
        let cluster: raft_actor_client::Cluster = serde_json::from_str(&summary).expect("the output is JSON");
        cluster.nodes.values().filter_map(|node| node.status.as_ref()).map(|status| status.term).max()
    };
    let first_term = term(cluster.done(1, &["status", "--json"]));
    let (stop, stopped) = watch::channel(false);
    let clients = start_clients(&cluster, &stopped).await;
    let nodes = ["--node", "1=127.0.0.1", "--node", "2=127.0.0.1", "--node", "3=127.0.0.1"];
    let folder = cluster.credential("").display().to_string();
    cluster.done(1, &[&["certs", "new", "--cluster", "1", &folder], &nodes[..]].concat());
    // These calls open a new connection each time, and are not repeated.
    let callers = cluster.addresses[..3].iter().map(|address| {
        let caller = HttpClient::new([address], Duration::from_secs(20));
        caller.with_certificates(&cluster.credential("client")).expect("the files exist")
    });
    let callers: Vec<HttpClient> = callers.collect();
    while !(1..=3).all(|node| uses_new_certificate(&cluster, node)) {
        for caller in &callers {
            caller.read::<u64>(QUERY_PATH, &"Total").expect("no call fails");
        }
    }
    // Now each link is opened again.
    sleep(Duration::from_secs(1)).await;
    stop.send(true).expect("the clients run");
    check_deposits(clients).await;
    assert_eq!(term(cluster.done(1, &["status", "--json"])), first_term, "there was no election");
}
