//! Checks that the patch of every known bug still applies. The program `mutants` checks that the tests find
//! the bugs.

#[path = "../test-tools/src/bin/mutants/schemata.rs"]
mod schemata;

use std::{fs, path::Path};

use raft_test_tools::mutants::Mutant;

#[test]
fn every_patch_applies() {
    let root = &Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mutants = Mutant::all(root).unwrap_or_else(|error| panic!("{error}"));
    let apply = |mutant| schemata::combine(mutant, |file| fs::read_to_string(root.join(file)));
    let errors: Vec<String> = mutants.chunks(1).filter_map(|mutant| apply(mutant).err()).collect();
    assert!(
        errors.is_empty(),
        "update these patches in raft-actor/test-tools/mutants:\n{}",
        errors.join("\n")
    );
    assert!(!mutants.is_empty());
}

#[test]
fn a_patch_applies_only_if_its_lines_occur_once() {
    let patch = "Bug: Two.\nCaught by: cargo test\n\n--- a/x\n+++ b/x\n@@\n one\n-two\n+three\n";
    let mutant = Mutant::parse("1", patch).expect("the patch can be parsed");
    let apply = |text: &str| mutant.apply(|_| Ok(text.to_owned()));
    assert_eq!(apply("zero\none\ntwo\n").expect("the patch can be applied")["x"], "zero\none\nthree\n");
    for text in ["one\n", "one\nzero\ntwo\n", "someone\ntwo\n", "one\ntwo\none\ntwo\n"] {
        assert!(apply(text).is_err(), "{text}");
    }
}

#[test]
fn a_function_gets_one_branch_per_bug_and_other_changes_are_refused() {
    let source = "const A: u8 = 1;\nfn f(\n    a: u8,\n) -> u8 {\n    a + A\n}\n";
    let mutant = |name, old, new| {
        Mutant::parse(name, &format!("Bug: \nCaught by: \n--- a/x\n+++ b/x\n@@\n-{old}\n+{new}\n")).unwrap()
    };
    let combine = |mutants: &[Mutant]| schemata::combine(mutants, |_| Ok(source.to_owned()));

    let files = combine(&[mutant("one", "    a + A", "    1"), mutant("two", "    a + A", "    2")]).unwrap();
    // Of each condition, keep only the name of its bug.
    let body = files["x"].lines().skip(4).map(|line| line.rsplit('"').nth(1).unwrap_or(line).trim());
    assert_eq!(body.collect::<Vec<_>>().join(" "), "two 2 } else { one 1 } else { a + A } } }");

    for (old, new) in [("const A: u8 = 1;", "const A: u8 = 2;"), ("    a: u8,", "    mut a: u8,")] {
        assert!(combine(&[mutant("outside", old, new)]).unwrap_err().starts_with("outside: a patch may"));
    }
}
