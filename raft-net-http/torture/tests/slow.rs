//! A short torture of each form. Together, they cause every fault.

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
