//! What clients and the log show after the panic of a handler, and after a stop from code.

use std::{
    env,
    error::Error,
    fs,
    future::pending,
    io::Write,
    net::TcpListener,
    process::{Command, ExitCode},
};

use raft_harness::process::Process;
use raft_service::{
    Service,
    axum::{Router, routing},
    cannot_start, into_send_sync,
    raft_actor::storage::StorageError,
    web,
};
use tokio::time::timeout;

use crate::support::{Counters, FRAMEWORKS, Framework, Single, TIMEOUT, connect, eventually, head, settings};

/// Returns a command that runs `test`, which must be the calling test. Returns `None` in that child process.
fn child_for(test: &str) -> Option<Command> {
    if env::var_os("IS_LOGGED_CHILD").is_some() {
        return None;
    }
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--nocapture", "--exact", &format!("panics_and_stops::{test}")]);
    command.env("IS_LOGGED_CHILD", "1").env("NO_COLOR", "1");
    Some(command)
}

/// Runs the command of [`child_for`], and returns its log.
fn log_of(test: &str) -> Option<String> {
    let output = child_for(test)?.output().unwrap();
    let log = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{log}");
    Some(log)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_of_a_handler_is_logged_and_gives_a_json_error() {
    if let Some(log) = log_of("a_panic_of_a_handler_is_logged_and_gives_a_json_error") {
        let is_report = |line: &&str| {
            ["ERROR", "a handler has panicked", "POST", "/check", r"secret\n"]
                .iter()
                .all(|it| line.contains(it))
        };
        return assert_eq!(log.lines().filter(is_report).count(), 4, "{log}");
    }
    async fn check(text: String) -> &'static str {
        assert!(text.is_empty(), "{text}");
        "fine"
    }
    for (framework, prefix) in FRAMEWORKS.into_iter().flat_map(|it| [(it, "/"), (it, "/other")]) {
        let node = Single::start(&[]).await;
        let raft = node.raft.clone().with_public_routes(prefix);
        match framework {
            Framework::Actix => tokio::spawn(raft.serve(|app| _ = app.route("/check", web::to(check)))),
            Framework::Axum => {
                tokio::spawn(raft.serve_axum(Router::new().route("/check", routing::post(check))))
            }
        };
        let response = node.send("POST /check", &[], "secret\n");
        assert_eq!((response.status, response.json()["done"].as_str()), (504, Some("maybe")));
        assert!(response.body.contains("panicked") && !response.body.contains("secret"), "{response:?}");
        assert_eq!(node.send("POST /check", &[], "").parts(), (200, "fine"), "{framework:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_text_of_a_panic_forges_no_line_of_the_log() {
    if let Some(log) = log_of("the_text_of_a_panic_forges_no_line_of_the_log") {
        assert!(log.contains(r"x\nforged\u001b") && log.contains("cannot apply the command"), "{log}");
        return assert!(!log.contains("\nforged") && !log.contains('\x1b'), "{log}");
    }
    #[derive(PartialEq, serde::Serialize, serde::Deserialize)]
    struct Quoting;

    impl raft_service::StateMachine for Quoting {
        type Command = String;
        type Output = ();

        fn apply(&mut self, _: raft_service::Position, text: String) {
            panic!("{text}");
        }
    }
    raft_net_http::LogWriter::stderr();
    let directory = tempfile::tempdir().unwrap();
    let raft = Service::builder(Quoting).settings(settings(directory.path(), &[])).start().await.unwrap();
    raft.write("x\nforged\x1b[31m".to_owned()).await.unwrap_err();
    println!("{}", raft.node().status().await.recent_apply_failure.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_from_code_is_a_success_and_frees_the_port() {
    if let Some(log) = log_of("a_stop_from_code_is_a_success_and_frees_the_port") {
        return assert!(log.contains("the program has stopped the node") && !log.contains("ERROR"), "{log}");
    }
    for framework in FRAMEWORKS {
        let node = Single::start(&[("drain_period_ms", "1h")]).await;
        let serving = tokio::spawn(framework.serve(node.raft.clone()));
        assert_eq!(node.send("POST /add", &[], "a").status, 200);
        node.raft.node().shutdown().await;
        assert_eq!(timeout(TIMEOUT, serving).await.unwrap().unwrap(), ExitCode::SUCCESS, "{framework:?}");
        TcpListener::bind(&node.address).expect("the server has closed its port");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_stop_from_code_only_a_second_signal_ends_the_wait_for_requests() {
    let test = "after_a_stop_from_code_only_a_second_signal_ends_the_wait_for_requests";
    if let Some(mut command) = child_for(test) {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        // The child exits without deleting its temporary directory.
        command.env("TMPDIR", directory.path()).stdout(fs::File::create(&log).unwrap());
        let child = Process::spawn(&mut command).unwrap();
        let logs = |text| eventually(|| fs::read_to_string(&log).unwrap().contains(text).then_some(()));
        logs("the program has stopped the node");
        child.signal("TERM");
        logs("SIGTERM: already shutting down");
        child.signal("INT");
        logs("SIGINT again");
        return assert_eq!(child.wait_for_exit(TIMEOUT).code(), Some(75));
    }
    async fn stop_and_hang(raft: Service<Counters>) -> &'static str {
        raft.node().shutdown().await;
        pending().await
    }
    let node = Single::start(&[("shutdown_timeout_ms", "1h")]).await;
    let serving = tokio::spawn(node.raft.clone().serve(|app| _ = app.route("/", web::to(stop_and_hang))));
    let mut request = connect(&node.address);
    request.write_all(head("GET /", &[]).as_bytes()).unwrap();
    _ = serving.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_error_can_leave_a_task_and_keeps_its_exit_code() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "not a directory").unwrap();
    let folder = tempfile::tempdir().unwrap();
    for (data, flags, is_of_storage) in
        [(file.path(), &[][..], true), (folder.path(), &[("trace", "/")], false)]
    {
        let builder = || Service::builder(Counters::default()).settings(settings(data, flags));
        let in_task = builder();
        let task = tokio::spawn(async {
            let raft = in_task.start().await.map_err(into_send_sync)?;
            Ok::<_, Box<dyn Error + Send + Sync>>(raft.read(|_| ()).await?)
        });
        let sent: Box<dyn Error> = task.await.unwrap().unwrap_err();
        let original = builder().start().await.unwrap_err();
        assert_eq!((sent.to_string(), sent.is::<StorageError>()), (original.to_string(), is_of_storage));
        assert_eq!(cannot_start(sent), cannot_start(original));
    }
}
