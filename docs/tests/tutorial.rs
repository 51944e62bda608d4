//! Checks the programs of the README and the tutorial. The target `slow` runs the commands on their pages.

/// The program of chapter 1, with the test of chapter 3.
#[expect(dead_code, reason = "only its simulation runs here")]
mod shop {
    include!("../tutorial/shop-1.rs");

    mod simulation {
        include!("../tutorial/simulation.rs");
    }

    /// The shop with the bug that the reader adds in chapter 3.
    #[allow(unnameable_test_items, reason = "this function calls the test of the page, which must fail")]
    pub(super) fn simulate_with_the_bug() {
        mod faulty {
            use super::*;

            struct Shop;

            impl Store for Shop {
                type Command = Command;
                type Output = Output;
                const TABLES: &[&dyn AnyTable] = TABLES;

                fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Output> {
                    super::Shop::apply(tables, at, command)
                }

                fn is_refusal(_: &Output) -> bool {
                    false
                }
            }

            pub(super) mod simulation {
                include!("../tutorial/simulation.rs");

                pub(crate) fn run() {
                    the_shop_sells_only_what_it_has();
                }
            }
        }
        faulty::simulation::run();
    }
}

use crate::{
    book::pages::{assert_current, fences_of, part_of, read, root},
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
fn the_simulation_of_chapter_3_finds_the_added_bug() {
    let panic = std::panic::catch_unwind(shop::simulate_with_the_bug).expect_err("a refused order stays");
    assert_shown(
        "docs/src/tutorial/break-it.md",
        panic.downcast_ref::<String>().expect("the panic has a message"),
    );
}

#[test]
fn the_diffs_of_a_chapter_turn_one_release_into_the_next() {
    let release = |number: u32| part_of(&format!("docs/tutorial/shop-{number}.rs"), "");
    for (page, number) in [("upgrade", 2), ("rollback", 3)] {
        let mut source = release(number - 1);
        let fences = fences_of(&read(&format!("docs/src/tutorial/{page}.md")).text);
        for diff in fences.iter().filter(|fence| fence.language == "diff") {
            let without = |sign: char| -> String {
                let lines = diff.text.split_inclusive('\n').filter(|line| !line.starts_with(sign));
                lines.map(|line| &line[1..]).collect()
            };
            assert_eq!(source.matches(&without('+')).count(), 1, "{page}.md:{}", diff.line);
            source = source.replace(&without('+'), &without('-'));
        }
        assert_eq!(source, release(number), "{page}");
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
    let pages = ["tutorial/shop", "tutorial/break-it", "guides/service", "guides/compose", "guides/shards"];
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
