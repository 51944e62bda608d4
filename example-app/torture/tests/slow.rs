//! A short torture of each form. Together, they cause every fault.

mod history;

mod torture {
    use raft_torture::{Fault, Plan, app::Form, run};

    fn check(form: Form, seed: u64, faults: &[Fault]) {
        let plan = Plan { form, faults: faults.to_vec(), seconds: 0, seed };
        run(env!("CARGO_BIN_EXE_test-app").as_ref(), &plan).unwrap_or_else(|error| panic!("{error}"));
    }

    #[test]
    fn a_plain_state_survives_signals_and_damage() {
        check(Form::Plain, 1, &[Fault::Kill, Fault::Pause, Fault::Stop, Fault::Damage]);
    }

    #[test]
    #[ignore = "needs strace"]
    fn a_cloned_state_survives_failing_system_calls() {
        check(Form::Cloned, 2, &[Fault::FlushFails, Fault::NoSpace, Fault::KillAtRename, Fault::KillAtWrite]);
    }

    #[test]
    #[ignore = "needs strace"]
    fn a_store_survives_crashes_and_a_lost_disk() {
        check(Form::Stored, 3, &[Fault::KillAll, Fault::KillAtFlush, Fault::WipeAndKillAll]);
    }

    #[test]
    fn a_panic_fails_only_its_command_in_memory() {
        check(Form::Plain, 2, &[Fault::Panic]);
    }

    #[test]
    fn a_panic_fails_only_its_command_in_a_store() {
        check(Form::Stored, 3, &[Fault::Panic]);
    }

    #[test]
    fn a_panic_fails_only_its_command_in_a_shard() {
        check(Form::Sharded, 4, &[Fault::Panic]);
    }

    #[test]
    fn an_erased_text_leaves_a_plain_state() {
        check(Form::Plain, 2, &[Fault::Erase]);
    }

    #[test]
    fn an_erased_text_leaves_a_cloned_state() {
        check(Form::Cloned, 1, &[Fault::Erase]);
    }

    #[test]
    fn an_erased_text_leaves_a_store() {
        check(Form::Stored, 2, &[Fault::Erase]);
    }

    #[test]
    fn an_erased_text_leaves_a_shard() {
        check(Form::Sharded, 4, &[Fault::Erase]);
    }

    mod as_root {
        use super::{Fault, Form, check};

        #[test]
        #[ignore = "needs root and iproute2, for a tmpfs and network namespaces"]
        fn moving_shards_survive_a_partition_and_full_and_lost_disks() {
            check(Form::Sharded, 5, &[Fault::Partition, Fault::Fill, Fault::Wipe]);
        }

        #[test]
        #[ignore = "needs root, to mount a tmpfs"]
        fn a_store_survives_full_and_damaged_disks() {
            check(Form::Stored, 6, &[Fault::Fill, Fault::Damage]);
        }

        #[test]
        #[ignore = "needs root and iproute2, to create network namespaces"]
        fn a_plain_state_survives_asymmetric_partitions() {
            check(Form::Plain, 4, &[Fault::OneWayPartition, Fault::PartialPartition]);
        }
    }
}

mod start {
    use std::{process::Command, time::Duration};

    use raft_harness::{Processes, strace::strace, wait_for};
    use raft_torture::app::FORM_VARIABLE;

    #[test]
    #[ignore = "needs strace"]
    fn each_failed_fsync_of_a_store_that_opens_is_fatal() {
        let mut processes = Processes::new(1);
        let mut run = |wrapper: Vec<String>| {
            let mut command = Command::new("env");
            command.args(wrapper).arg(env!("CARGO_BIN_EXE_test-app")).env(FORM_VARIABLE, "Stored");
            command.args(processes.node_flags(1, 1));
            let logged = processes.log(1).len();
            processes.spawn(1, command).unwrap();
            wait_for(Duration::from_secs(60), "the start", || match processes.take_exit(1) {
                Some(status) => Some(Err((status.code(), processes.log(1)[logged..].to_owned()))),
                None => processes.log(1)[logged..].contains("is ready").then(|| processes.kill(1)).map(Ok),
            })
        };
        run(Vec::new()).unwrap();
        let failures =
            (1..=8).filter_map(|nth| run(strace(&format!("fdatasync:error=EIO:when={nth}"))).err());
        let failures = Vec::from_iter(failures);
        assert!(failures.iter().all(|(code, _)| *code == Some(70)), "{failures:#?}");
        assert!(failures.iter().any(|(_, log)| log.contains("cannot use the database")), "{failures:#?}");
    }
}
