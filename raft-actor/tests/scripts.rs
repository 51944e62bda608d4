//! Runs every script in `tests/scripts`, and compares the result with the contents of the file. With
//! `UPDATE=1`, the test writes the result to the file instead. Read it before you commit it.

use std::{fs, path::PathBuf};

use raft_test_tools::script::{frames, run};

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("scripts")
}

fn list(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(&directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    files.map(|file| file.expect("the directory is readable").path())
}

/// Returns `subject/name` (without extension) and the text of every script, sorted by name.
fn scripts() -> Vec<(String, String)> {
    let mut paths: Vec<PathBuf> = list(directory()).flat_map(list).collect();
    paths.sort();
    let read = paths.into_iter().map(|path| {
        assert_eq!(path.extension().and_then(|end| end.to_str()), Some("txt"), "{}", path.display());
        let name = path.strip_prefix(directory()).expect("the script is in there").with_extension("");
        (name.display().to_string(), fs::read_to_string(&path).expect("the script is text"))
    });
    read.collect()
}

/// Describes the first difference between two texts, with a few of the lines that follow it.
fn difference(expected: &str, actual: &str) -> String {
    let same = expected.lines().zip(actual.lines()).take_while(|(one, other)| one == other).count();
    let from = |text: &str| text.lines().skip(same).take(8).collect::<Vec<_>>().join("\n    ");
    format!("line {}\n  expected:\n    {}\n  actual:\n    {}", same + 1, from(expected), from(actual))
}

#[test]
fn every_script_produces_the_results_in_its_file() {
    let update = std::env::var_os("UPDATE").is_some_and(|update| update == "1");
    let mut wrong = Vec::new();
    for (name, text) in scripts() {
        let file = format!("tests/scripts/{name}.txt");
        match run(&file, &text) {
            Err(error) => wrong.push(error.to_string()),
            Ok(actual) if actual == text => {}
            Ok(actual) if update => {
                fs::write(directory().join(format!("{name}.txt")), actual).expect("the script is writable");
            }
            Ok(actual) => wrong.push(format!("{file}, {}", difference(&text, &actual))),
        }
    }
    assert!(wrong.is_empty(), "{} script(s) differ:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn every_script_begins_with_a_description_and_its_source() {
    let mut wrong = Vec::new();
    let scripts = scripts();
    for (name, text) in &scripts {
        let comment: String = text.lines().take_while(|line| line.starts_with('#')).collect();
        if !comment.contains("Source: ") || comment.len() < 60 {
            wrong.push(format!(
                "{name}: add a comment at the top that says what the script tests, and its `Source: `"
            ));
        }
        if !text.lines().any(|line| line.starts_with("> ")) {
            wrong.push(format!("{name}: add a command"));
        }
    }
    println!("{} scripts", scripts.len());
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn errors_in_a_script_contain_the_file_and_the_line() {
    for (text, expected) in [
        ("# A comment.\n> status\n", "x.txt:2: a script must begin with `cluster`"),
        ("> cluster 3\n> dance n1\n", "x.txt:2: unknown command `dance`"),
        ("> cluster 3\n> campaign n7\n", "x.txt:2: the cluster has no node n7"),
        ("> cluster 3\n> campaign 1\n", "x.txt:2: `1` is not a node; write n1"),
        ("> cluster 3\n\n> deliver n1>n2\n", "x.txt:3: no message is in flight from n1 to n2"),
        ("> cluster 3 speed=9\n", "x.txt:1: unknown setting `speed`"),
        ("> cluster 0,1\n", "x.txt:1: node id 0 is reserved; number nodes from 1"),
        ("> cluster 1,2!256\n", "x.txt:1: `256` is not a priority from 0 to 255"),
        ("> cluster 1w,2w\n", "x.txt:1: no voter could become leader: all are witnesses or have priority 0"),
        ("> cluster 3\n> frame\n", "x.txt:2: a frame needs a caption: `frame Node 1 leads.`"),
        ("> cluster 3\n> crash n1\n> campaign n1\n", "x.txt:3: n1 is not running"),
        ("> cluster 3\n> receive n2@1 n1 TimeoutNow\n", "x.txt:2: write a message as `n2@3 -> n1 Name ...`"),
        ("> cluster 3\n> receive n2@1 -> n1 Shout\n", "x.txt:2: unknown message `Shout`"),
        ("> cluster 3\n> receive n2@1 -> n1 TimeoutNow loud\n", "x.txt:2: TimeoutNow has no field `loud`"),
        ("> cluster 3\n> receive n2@1 -> n1 RequestVote\n", "x.txt:2: `last=index@term` is missing"),
        (
            "> cluster 3\n> disk n1 log 4\n",
            "x.txt:2: the log ends in term 4, but the disk has term 0; add `term=4`",
        ),
        ("> cluster 3\n> pass soon\n", "x.txt:2: `soon` is not a duration; write 300ms or 2s"),
        ("hello\n", "x.txt:1: `hello` is neither a comment nor a command, and is not below a command"),
    ] {
        let error = run("x.txt", text).expect_err(text);
        assert_eq!(error.to_string(), expected);
    }
}

#[test]
fn a_frame_contains_the_nodes_and_the_events_since_the_previous_frame() {
    let text =
        "> cluster 3\n> quietly campaign n1\n> frame One.\n> propose n2 x; quietly settle\n> frame Two.\n";
    let frames = frames("x.txt", text).expect("the script runs");
    let [one, two] = frames.as_slice() else { panic!("{} frames", frames.len()) };
    assert_eq!((one.caption.as_str(), two.caption.as_str()), ("One.", "Two."));
    assert_eq!((one.cores.wire.len(), two.cores.wire.len()), (2, 0), "two pre-votes were in flight");
    assert_eq!((one.commands.len(), two.commands.as_slice()), (0, ["propose n2 x".to_owned()].as_slice()));
    assert!(!two.events.is_empty());
}

#[test]
fn a_script_that_breaks_a_rule_fails_with_the_name_of_the_rule() {
    let elected = "> cluster 3\n> campaign n1\n> settle\n";
    for (false_message, rule) in [
        // An entry that is reported as committed, but is not on a quorum.
        (
            "> receive n2@5 -> n3 AppendEntries prev=1@1 [2@5:lie] commit=2",
            "Committed entries are on a quorum",
        ),
        // Two different entries with the same index and term.
        ("> propose n1 x; receive n1@1 -> n3 AppendEntries prev=1@1 [2@1:lie] commit=0", "Log Matching"),
        // An acknowledgement of an entry that is not on the sender's disk.
        (
            "> propose n1 x; flush n1; receive n2@1 -> n1 AppendEntriesReply match=2",
            "Committed entries are on a quorum",
        ),
        // Votes that no node has granted, which create a second leader in term 1.
        (
            "> crash n2; disk n2; wait 310ms; receive n3@0 -> n2 TimeoutNow; flush n2; \
             receive n3@1 -> n2 RequestVoteReply granted",
            "One vote per term",
        ),
    ] {
        let error =
            run("x.txt", &format!("{elected}{false_message}\n")).expect_err(false_message).to_string();
        assert!(error.starts_with(&format!("x.txt:4: the rule \"{rule}\" is broken")), "{error}");
    }
}
