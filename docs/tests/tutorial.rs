//! Checks the programs of the README and the tutorial. The target `slow` runs the commands on their pages.

#[expect(dead_code, reason = "only its simulation runs here")]
#[path = "../tutorial/3/src/main.rs"]
mod chapter_3;
#[expect(dead_code, reason = "only its simulation runs here")]
#[path = "../tutorial/4/src/main.rs"]
mod chapter_4;
#[expect(dead_code, reason = "only its simulation runs here")]
#[path = "../tutorial/5/src/main.rs"]
mod chapter_5;
#[expect(dead_code, unreachable_pub, reason = "in the tutorial, this module is a library")]
#[path = "../tutorial/6/src/lib.rs"]
mod chapter_6;

use crate::{
    book::pages::{assert_current, fences_of, read, root},
    programs::program,
    session::matches,
};

#[test]
fn a_sharded_service_checks_its_configuration_without_starting() {
    let directory = tempfile::tempdir().unwrap();
    let check = |flag: &str| {
        let mut command = std::process::Command::new(program("shards"));
        command.args(["--check-config", "--node-id=1", "--join", "--trust-loopback", "--data=d", flag]);
        command.current_dir(&directory).output().unwrap().status.code()
    };
    assert_eq!(["--cluster-id=2", "--trace=t", "--witness"].map(check), [Some(0), Some(1), Some(1)]);
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

/// Compares a failed simulation with the block of a page that begins with the same seed.
#[track_caller]
fn assert_shown(page: &str, failure: &str) {
    let text = read(page).text;
    let (before, rest) = text.split_once("```text\nseed ").expect("the page shows a failure");
    let (_, after) = rest.split_once("\n```").expect("the block has an end");
    assert_current(page, &format!("{before}```text\n{failure}\n```{after}"));
}

#[test]
#[allow(unnameable_test_items, reason = "this test calls the test of the page, which must fail")]
fn the_simulation_of_chapter_3_finds_the_added_bug() {
    mod jobqueue {
        include!("../tutorial/3/bug.rs");

        pub(super) mod simulation {
            include!("../tutorial/3/src/simulation.rs");

            pub(crate) fn run() {
                the_queue_survives_every_fault();
            }
        }
    }
    let panic = std::panic::catch_unwind(jobqueue::simulation::run).expect_err("the snapshot lacks a field");
    assert_shown(
        "docs/src/tutorial/break-it.md",
        panic.downcast_ref::<String>().expect("the panic has a message"),
    );
}

/// The pages add imports as separate lines, and the sources merge them, so only their names are compared.
#[test]
fn each_diff_leads_from_the_previous_chapter_to_its_own() {
    for (page, chapter) in [("three-nodes", 2), ("workers", 4)] {
        let [old, new] = [chapter - 1, chapter].map(|n| read(&format!("docs/tutorial/{n}/src/main.rs")).text);
        let fences = fences_of(&read(&format!("docs/src/tutorial/{page}.md")).text);
        let diffs = fences.into_iter().filter(|fence| fence.language == "diff");
        let text: String = diffs.map(|fence| fence.text).collect();
        assert!(!text.is_empty(), "{page} has a diff");
        for (sign, code) in text.lines().filter_map(|line| line.split_at_checked(1)) {
            let is_in = |source: &str| source.lines().any(|line| line == code);
            let is_current = match sign {
                "+" if code.starts_with("use ") => {
                    code.split(|c: char| !c.is_alphanumeric()).all(|name| new.contains(name))
                }
                "+" => is_in(&new),
                "-" => is_in(&old) && !is_in(&new),
                _ => is_in(&old) && is_in(&new),
            };
            assert!(is_current, "{page}: {sign}{code}");
        }
    }
}

#[test]
fn unexpected_output_is_reported() {
    assert!(matches("$ a\none\n$ b\n", "$ a\n[..]\n$ b\n"));
    assert!(matches("$ a\none two\n", "$ a\none [..]\n"));
    for printed in ["$ a\n", "$ a\ntwo\n", "$ a\none\nmore\n"] {
        assert!(!matches(printed, "$ a\none\n"), "{printed}");
    }
}

#[test]
fn every_crate_in_a_manifest_on_a_page_exists() {
    let workspace = read("Cargo.toml").text;
    let pages = ["tutorial/queue", "tutorial/break-it", "guides/service", "guides/compose", "guides/shards"];
    let pages = pages.map(|page| format!("docs/src/{page}.md"));
    for page in pages.iter().map(String::as_str).chain(["README.md", "docs/sqlite/README.md"]).map(read) {
        let manifests = fences_of(&page.text).into_iter().filter(|fence| fence.language == "toml");
        let text: String = manifests.map(|fence| fence.text).collect();
        let paths: Vec<&str> = text.split("../raft-actor/").skip(1).collect();
        let names: Vec<&str> =
            text.lines().filter_map(|line| Some(line.split_once(" = { git = ")?.0)).collect();
        assert!(!paths.is_empty() || !names.is_empty(), "{}", page.path);
        for path in paths {
            let package = path.split('"').next().unwrap_or_default();
            assert!(root().join(package).join("Cargo.toml").exists(), "{}: {package}", page.path);
        }
        for name in names {
            assert!(workspace.contains(&format!("\n{name} = {{ path = ")), "{}: {name}", page.path);
        }
    }
}

#[test]
fn a_service_checks_its_configuration_without_starting() {
    let directory = tempfile::tempdir().unwrap();
    let check = |address: &str| {
        let mut command = std::process::Command::new(program("counter"));
        command.args([
            "--check-config",
            "--node-id=1",
            "--join",
            "--trust-loopback",
            "--data=d",
            "--address",
            address,
        ]);
        command.current_dir(&directory).output().unwrap().status.code()
    };
    assert_eq!(["127.0.0.1:0", "0.0.0.0:0"].map(check), [Some(0), Some(1)]);
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[test]
fn a_job_in_a_backlog_of_ended_leases_is_too_late_and_returns_once() {
    use chapter_6::{Command, Query, Queue};
    use raft_service::{ClusterTime, Position, Queries, StateMachine};

    let (mut queue, start) = (Queue::default(), Position::default());
    let mut take = |seconds| {
        queue.apply(start, Command::Add("job".to_owned()));
        queue.apply(start, Command::Take(std::time::Duration::from_secs(seconds)))
    };
    (0..1000).for_each(|_| drop(take(1)));
    let (late, in_time, at) = (take(2), take(3), start.with_time(ClusterTime(2000)));
    queue.fire(at);
    assert_eq!(queue.answer(Query::Waiting), 1000);
    assert_eq!([late, in_time].map(|job| queue.apply(at, Command::Done(job))), ["too late", "done"]);
    queue.fire(at);
    assert_eq!((queue.answer(Query::Waiting), queue.next_deadline()), (1001, None));
}
