//! A node of the test application.

use std::{env, process::ExitCode};

use clap::ValueEnum;
use raft_torture::app::{self, FORM_VARIABLE, Form};

#[tokio::main]
async fn main() -> ExitCode {
    let Ok(form) = env::var(FORM_VARIABLE).map_or(Ok(Form::Plain), |name| Form::from_str(&name, true)) else {
        eprintln!("{FORM_VARIABLE} must be plain, cloned, stored or sharded");
        return ExitCode::FAILURE;
    };
    app::serve(form).await
}
