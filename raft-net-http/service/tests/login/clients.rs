//! The Rust client of a caller with a login.

use std::sync::atomic::AtomicU64;

use futures_util::future::join_all;
use raft_service::{
    ClientConfig, ConnectOptions, Interface,
    raft_actor::{ClientError, ReadError, WriteError},
};

use super::*;
use crate::support::{Single, TIMEOUT, settings};

type Bank = Interface<Deposit, u64, Balance, u64>;

/// Each request gets a new token, and some calls fail, or meet an empty file.
fn options(user: &'static str) -> ConnectOptions {
    let calls = AtomicU64::new(1);
    ConnectOptions::from(ClientConfig::default().with_deadline(TIMEOUT)).with_login(move || {
        let number = calls.fetch_add(1, Ordering::Relaxed);
        std::future::ready(match number % 11 {
            0 => Err("no token"),
            5 => Ok("\n".to_owned()),
            _ => Ok(format!("{user}.{number}")),
        })
    })
}

fn deposit(bank: usize) -> Deposit {
    Deposit { bank: bank.to_string(), cents: 1 }
}

fn balance(bank: usize) -> Balance {
    Balance { bank: Some(bank.to_string()) }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_write_counts_once_across_kills_and_new_tokens() {
    for form in FORMS {
        let mut cluster = cluster(form, Framework::Axum, login(Arc::default()));
        let addresses = [1, 2, 3].map(|node| cluster.address(node));
        let client = raft_service::connect::<Bank>(&addresses, options("ada")).await.unwrap();
        let (is_done, mut tasks) = (Arc::new(AtomicBool::new(false)), Vec::new());
        for bank in 0..8 {
            let (client, is_done) = (client.clone(), is_done.clone());
            tasks.push(tokio::spawn(async move {
                let mut count = 0;
                while !is_done.load(Ordering::Relaxed) {
                    count += 1;
                    assert_eq!(client.write(deposit(bank)).await, Ok(count), "{form:?}");
                }
                count
            }));
        }
        // One of them leads.
        for node in 1..=3 {
            client.write(deposit(8)).await.unwrap();
            cluster.kill(node);
            client.write(deposit(8)).await.unwrap();
            cluster.restart(node);
        }
        is_done.store(true, Ordering::Relaxed);
        let counts = join_all(tasks).await.into_iter().map(Result::unwrap);
        let answers = join_all((0..8).map(|bank| client.query(balance(bank)))).await;
        assert_eq!(answers, Vec::from_iter(counts.map(Ok)), "{form:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sharded_client_finds_the_routing_key_in_the_request() {
    let cluster = cluster(Form::Shards, Framework::Actix, login(Arc::default()));
    let addresses = [1, 2, 3].map(|node| cluster.address(node));
    for user in ["ada", "bob"] {
        let client = raft_service::connect_sharded::<Bank>(&addresses, options(user)).await.unwrap();
        assert_eq!(join_all((0..12).map(|bank| client.write(deposit(bank)))).await, vec![Ok(1); 12]);
        assert_eq!(client.query(balance(3)).await, Ok(1));
        assert_eq!(client.query_all(Balance { bank: None }).await.unwrap().iter().sum::<u64>(), 12);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_does_not_fit_the_login_learns_why() {
    let cluster = cluster(Form::Memory, Framework::Actix, login(Arc::default()));
    let (addresses, other) = ([cluster.address(1)], Single::serving(Framework::Actix, &[]).await);
    let wrong = options("").with_login(async || Ok::<_, String>("wrong".to_owned()));
    let with_token = ConnectOptions::from(ClientConfig::default().with_deadline(TIMEOUT)).with_token("ada.1");
    for (result, cause) in [
        (raft_service::connect::<Bank>(&addresses, wrong.clone()).await.map(drop), "the token is unknown"),
        (raft_service::connect::<Bank>(&addresses, with_token).await.map(drop), "with_login"),
        (raft_service::connect::<Bank>([&other.address], options("ada")).await.map(drop), "has no login"),
        (raft_service::connect_named::<Bank>(&addresses, "a", options("ada")).await.map(drop), "no named"),
    ] {
        let Err(ClientError::Refused(WriteError::Rejected { reason })) = result else { panic!("{result:?}") };
        assert!(reason.contains(cause), "{reason}");
    }
    let result = raft_service::connect_sharded::<Bank>(&addresses, wrong).await;
    assert!(matches!(result, Err(ReadError::Rejected { .. })), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_stops_retrying_before_its_key_expires() {
    let (directory, is_down) = (tempfile::tempdir().unwrap(), Arc::new(AtomicBool::new(false)));
    let settings = settings(directory.path(), &[("idempotency_key_lifetime", "4s")]);
    let (address, seen) = (settings.address.clone(), is_down.clone());
    serve((Form::Memory, Framework::Actix), settings, login(Arc::default())).await.unwrap();
    let options =
        ConnectOptions::from(ClientConfig::default().with_deadline(100 * TIMEOUT)).with_login(move || {
            std::future::ready(Ok::<_, String>(
                if seen.load(Ordering::Relaxed) { "down.1" } else { "ada.1" }.to_owned(),
            ))
        });
    let client = raft_service::connect::<Bank>([address], options).await.unwrap();
    is_down.store(true, Ordering::Relaxed);
    let result = tokio::time::timeout(TIMEOUT, client.write(deposit(1))).await;
    assert!(matches!(result, Ok(Err(_))), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_at_its_limit_for_keys_gets_the_name_of_the_setting() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), &[("idempotency_user_keys_max", "1")]);
    let address = settings.address.clone();
    serve((Form::Memory, Framework::Actix), settings, login(Arc::default())).await.unwrap();
    call(&address, WRITE, &[ADA, JSON, "idempotency-key: 1"], DEPOSIT);
    let token = async || Ok::<_, String>("ada.1".to_owned());
    let client =
        raft_service::connect::<Bank>([address], ConnectOptions::default().with_login(token)).await.unwrap();
    // On a busy machine, an attempt can time out, which leaves the outcome unknown.
    let error = loop {
        match client.write(deposit(1)).await.unwrap_err() {
            ClientError::Unknown => {}
            error => break error.to_string(),
        }
    };
    assert!(error.contains("idempotency_user_keys_max"), "{error}");
}
