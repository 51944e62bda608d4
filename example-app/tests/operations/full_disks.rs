//! Real nodes on small file systems, with and without shards.

mod as_root {
    use std::time::Duration;

    use raft_harness::{small_disk::SmallDisk, wait_for, wait_until};
    use serde_json::{Value, json};

    use crate::{
        PROGRAM,
        harness::Cluster,
        sharded::{raftctl, repeat},
    };

    const TIMEOUT: Duration = Duration::from_secs(60);
    /// A node is not healthy unless its next segment fits.
    const SMALL_SEGMENTS: &str = "--segment-bytes=2MiB";

    /// The disks come first, so that they are unmounted before their directories are deleted.
    struct Small {
        disks: Vec<SmallDisk>,
        cluster: Cluster,
    }

    impl Small {
        fn start(subcommand: &'static str, flags: &[&str]) -> Small {
            let mut cluster = Cluster::new(PROGRAM, 3);
            (cluster.subcommand, cluster.flags) =
                (subcommand, flags.iter().map(|it| it.to_string()).collect());
            let disks = cluster.nodes().map(|node| SmallDisk::new(cluster.data(node), 12).unwrap()).collect();
            cluster.nodes().for_each(|node| cluster.start(node));
            repeat(&cluster, "health");
            Small { disks, cluster }
        }

        fn put(&self, key: &str, bytes: usize) -> (u16, Value) {
            let value = "v".repeat(bytes);
            match self.cluster.subcommand {
                "serve" => self.cluster.put(1, key, &value),
                _ => {
                    let url = format!("http://{}/raft/v1/write", self.cluster.address(1));
                    let command = json!({ "put": { "key": key, "value": value } });
                    let mut response = self.cluster.agent.post(url).send_json(command).unwrap();
                    (response.status().as_u16(), response.body_mut().read_json().unwrap())
                }
            }
        }
    }

    fn all_disks_fill_up(mut small: Small) {
        assert_eq!(small.put("old", 1).0, 200);
        small.disks.iter().for_each(SmallDisk::fill);
        let says_why = |(_, body): &(u16, Value)| body.to_string().contains("No space left on device");
        // Only one such write fits into the first segment. Smaller ones can fill it up to its reserve, which
        // lasts for fewer elections than the restart can need.
        let (status, _) =
            wait_for(TIMEOUT, "a rejected write", || Some(small.put("new", 600_000)).filter(says_why));
        assert_eq!(status, 503);
        assert!(raftctl(&small.cluster, "health").is_err());
        let backup = format!("backup save {}", small.cluster.path("backup").display());
        raftctl(&small.cluster, &backup).unwrap();

        small.cluster.restart();
        repeat(&small.cluster, &backup);
        small.disks.iter().for_each(SmallDisk::clear);
        wait_until(TIMEOUT, "a write succeeds", || small.put("new", 200_000).0 == 200);
        repeat(&small.cluster, "health");
    }

    #[test]
    #[ignore = "needs root, to mount a tmpfs"]
    fn a_cluster_with_full_disks_says_why_serves_backups_restarts_and_continues() {
        all_disks_fill_up(Small::start("serve", &[SMALL_SEGMENTS]));
    }

    #[test]
    #[ignore = "needs root, to mount a tmpfs"]
    fn so_does_a_sharded_cluster() {
        all_disks_fill_up(Small::start("serve-sharded", &["--groups=2", "--shards=4", SMALL_SEGMENTS]));
    }

    #[test]
    #[ignore = "needs root, to mount a tmpfs"]
    fn a_shared_log_passes_several_times_the_size_of_its_disk() {
        let small = Small::start("serve-sharded", &["--groups", "2", "--shards", "4"]);
        for _ in 0..120 {
            wait_until(TIMEOUT, "a write succeeds", || small.put("key", 200_000).0 == 200);
        }
    }
}
