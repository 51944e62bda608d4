//! Tests the program of the guide, and runs the commands on its page.

#[path = "../src/database.rs"]
mod database;
mod disk;
mod rules;
#[path = "../../tests/session.rs"]
mod session;
mod simulator;
#[path = "../src/statement.rs"]
mod statement;

use serde_json::Value as Json;

fn statement(sql: &str, parameters: &[Json]) -> statement::Statement {
    statement::Statement { sql: sql.to_owned(), parameters: parameters.to_vec() }
}

#[test]
fn the_page_shows_what_the_program_does() {
    let page = include_str!("../README.md");
    let mut bash = session::isolated_bash(env!("CARGO_BIN_EXE_replicated-sqlite"));
    session::check_session(&mut bash, &session::session_of(page));
}
