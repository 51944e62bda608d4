//! Checks that the patch of every known bug still applies. The program `mutants` of the test kit checks that
//! the tests find the bugs.

use std::{fs, path::Path};

use raft_actor_testkit::mutants::Mutant;

#[test]
fn every_patch_applies() {
    let root = &Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mutants = Mutant::all(root).unwrap_or_else(|error| panic!("{error}"));
    let apply = |mutant: &Mutant| mutant.apply(|file| fs::read_to_string(root.join(file)));
    let errors: Vec<String> = mutants.iter().filter_map(|mutant| apply(mutant).err()).collect();
    assert!(errors.is_empty(), "update these patches in raft-actor/testkit/mutants:\n{}", errors.join("\n"));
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
