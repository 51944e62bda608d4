//! Tests the example `simulate`. If a rule is broken, it must fail, and print a command that repeats the
//! failure.

use clap::Parser;

#[path = "../../examples/simulate/main.rs"]
#[allow(dead_code, reason = "the test does not use the main function")]
mod command;

/// Runs a simulation. Returns the output, and whether the simulation has succeeded.
fn simulate(arguments: &str) -> (String, bool) {
    let words = std::iter::once("simulate").chain(arguments.split_whitespace());
    let settings = command::Settings::try_parse_from(words).expect("the arguments are valid");
    let mut output = Vec::new();
    let has_succeeded = command::carry_out(&settings, &mut output).expect("memory accepts writes");
    (String::from_utf8(output).expect("the output is text"), has_succeeded)
}

#[test]
fn a_failed_simulation_is_shortened_and_can_be_repeated() {
    let arguments = "--seeds 20 --minutes 1 --fault-every 2000 --pause 100 --jobs 1 --twice 0 --shrink 4";
    let (output, has_succeeded) = simulate(&format!("{arguments} --no-unknown"));
    println!("{output}");
    assert!(!has_succeeded, "with `--no-unknown`, some run fails");
    let failures: Vec<&str> = output.lines().filter(|line| line.starts_with("FAILED: ")).collect();
    let [first, shortened] = failures[..] else {
        panic!("the output does not contain two failures: {output}")
    };
    // A failure contains its time in seconds, and then the broken rule up to a colon.
    let rule = |line: &str| line.split_once("s: ").map(|(_, rule)| rule.split(':').next().map(str::to_owned));
    assert_eq!(rule(first), rule(shortened), "the shortened run breaks the same rule");
    let commands: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix("command: ")).collect();
    let [all_faults, few_faults] = commands[..] else {
        panic!("the output does not contain two commands: {output}")
    };
    let count =
        |line: &str| line.split_once("--faults=").map_or(0, |(_, numbers)| numbers.split(',').count());
    assert!(count(few_faults) < count(all_faults), "the shortened run has fewer faults: {output}");

    let (repeated, has_succeeded) = simulate(few_faults);
    assert!(!has_succeeded && repeated.contains(shortened), "the command repeats the failure: {repeated}");
    let (output, has_succeeded) = simulate(&few_faults.replace("--no-unknown", ""));
    assert!(has_succeeded, "without `--no-unknown`, the same run succeeds: {output}");
}
