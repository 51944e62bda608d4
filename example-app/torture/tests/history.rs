//! Real nodes lose all their data, and return to earlier moments through the log archive.

use std::{fs, process::Command, time::Duration};

use raft_harness::{Processes, any_program::raftctl, http::agent, mock, wait_for, wait_until};
use raft_service::raft_actor_client::Operator;
use raft_torture::app::{FORM_VARIABLE, WEBHOOK_VARIABLE};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(120);

struct Site {
    processes: Processes,
    form: &'static str,
    webhook: String,
    /// Whether the nodes share one directory for their backups.
    is_shared: bool,
    cluster_id: u64,
    writes: u64,
}

impl Site {
    fn new(form: &'static str, is_shared: bool) -> Site {
        let (processes, webhook) = (Processes::new(3), mock::always("200 OK", ""));
        let mut site = Site { processes, form, webhook, is_shared, cluster_id: 1, writes: 0 };
        (1..=3).for_each(|node| site.start(node));
        site.repeat("init");
        site
    }

    fn backups(&self, node: usize) -> String {
        self.file(&format!("backups{}", if self.is_shared { 1 } else { node }))
    }

    fn file(&self, name: &str) -> String {
        self.processes.path(name).display().to_string()
    }

    fn program(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_test-app"));
        command.env(FORM_VARIABLE, self.form).env(WEBHOOK_VARIABLE, &self.webhook);
        command
    }

    fn start(&mut self, node: usize) {
        let mut command = self.program();
        command.args(self.processes.node_flags(node, 3)).args(["--backup-to", &self.backups(node)]);
        command.args(["--cluster-id", &self.cluster_id.to_string()]);
        let flags = "--join --archive-interval 1s --snapshot-entries 10 --trailing-entries 2";
        command.args(flags.split_whitespace());
        self.processes.spawn(node, command).unwrap();
    }

    /// Returns the standard output and the standard error, or the latter as an error.
    fn run(&self, arguments: &[&str]) -> Result<(String, String), String> {
        let output = self.program().args(arguments).output().unwrap();
        let [out, error] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        if output.status.success() { Ok((out, error)) } else { Err(error) }
    }

    fn ctl(&self, command: &str) -> Result<String, String> {
        raftctl(&self.processes.address(1), &Vec::from_iter(command.split(' '))).map_err(|it| it.to_string())
    }

    fn repeat(&self, command: &str) -> String {
        wait_for(TIMEOUT, command, || self.ctl(command).ok())
    }

    fn post(&self, route: &str, key: &str, body: Value) -> u64 {
        let mut nodes = (1..=3).cycle();
        wait_for(TIMEOUT, route, || {
            let url = format!("http://{}/raft/v1/{route}", self.processes.address(nodes.next()?));
            let request = agent(Duration::from_secs(10)).post(url).content_type("application/json");
            let mut response = request.header("idempotency-key", key).send(body.to_string()).ok()?;
            response.body_mut().read_to_string().ok()?.trim().parse().ok()
        })
    }

    fn write(&mut self, count: u64) {
        for _ in 0..count {
            self.writes += 1;
            let command = json!({ "Increment": { "key": "a" } });
            assert_eq!(self.post("write", &format!("key-{}", self.writes), command), self.writes);
        }
    }

    fn operator(&self, node: usize) -> Operator {
        Operator::new([self.processes.address(node)], Duration::from_secs(5))
    }

    /// Waits until all nodes have archived the acknowledged writes.
    fn await_archive(&self) {
        let commit = wait_for(TIMEOUT, "the commit index", || {
            let statuses = self.operator(1).cluster().ok()?.nodes.into_values().map(|it| it.status);
            statuses.map(|it| Some(it?.commit_index)).collect::<Option<Vec<_>>>()?.into_iter().max()
        });
        wait_until(TIMEOUT, "the archive", || {
            let archives = self.operator(1).cluster_health().map(|it| it.1.archives).unwrap_or_default();
            archives.values().filter(|it| it.last_entry >= commit && it.start_seconds.is_some()).count() == 3
        });
    }

    fn wipe(&mut self, node: usize) {
        self.processes.kill(node);
        fs::remove_dir_all(self.processes.data(node)).unwrap();
    }

    fn replace_all_disks(&mut self) {
        for node in [3, 2, 1] {
            self.wipe(node);
            self.start(node);
            self.write(15);
            self.repeat("health");
            self.await_archive();
        }
    }

    /// Writes a backup from the archive of a node, and returns its count.
    fn undo(&self, node: usize, flags: &[&str], name: &str) -> Result<u64, String> {
        self.run(&[&["replay", &self.backups(node), "--out", &self.file(name)], flags].concat())?;
        let (lines, _) = self.run(&["export", &self.file(name)])?;
        let rows = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let mut counts = rows.filter(|row| row["field"] == "counts" || row["table"] == "counts");
        Ok(counts.next().map_or(0, |row| row["value"].as_u64().unwrap()))
    }
}

fn now() -> String {
    let output = Command::new("date").args(["-u", "+%FT%T.%3NZ"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn returns_to_each_moment(form: &'static str) {
    let (mut site, mut moments) = (Site::new(form, true), Vec::new());
    site.await_archive();
    for number in 0..20 {
        site.write(7);
        site.await_archive();
        moments.push((now(), site.writes));
        match number {
            3 | 9 | 15 => {
                let leader =
                    wait_for(TIMEOUT, "a leader", || site.operator(1).cluster().ok()?.leader).0 as usize;
                site.processes.kill(leader);
                site.write(15);
                site.start(leader);
            }
            6 => {
                site.write(3);
                site.repeat("purge");
            }
            12 => {
                site.wipe(2);
                site.write(15);
                site.start(2);
                site.repeat("health --all-members");
            }
            _ => {}
        }
    }
    site.write(5);
    site.await_archive();
    let status = site.repeat("status");
    assert!(status.contains(" reaches back to 20") && !status.contains("gap"), "{status}");
    (1..=3).for_each(|node| site.wipe(node));

    for (number, (time, count)) in moments.iter().enumerate() {
        assert_eq!(site.undo(1, &["--until-time", time], &format!("undo{number}")), Ok(*count), "{time}");
    }
    assert_eq!(site.undo(1, &[], "end"), Ok(site.writes));
    let (lines, _) = site.run(&["replay", &site.backups(1)]).unwrap();
    let mut commands = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let listed = commands.find(|it| it["output"].as_u64() > Some(50) && it["time"].is_string()).unwrap();
    let before = site.undo(1, &["--until-time", listed["time"].as_str().unwrap()], "listed").unwrap();
    assert!(before < listed["output"].as_u64().unwrap(), "{listed}");

    site.cluster_id = 2;
    (1..=3).for_each(|node| site.start(node));
    let refusal =
        wait_for(TIMEOUT, "the refusal", || site.ctl("init").err().filter(|it| it.contains("--despite")));
    let last = refusal.split("--despite ").nth(1).unwrap().split('`').next().unwrap();
    for backup in [last, &site.file("undo19")] {
        assert!(site.ctl(&format!("init --restore {backup}")).unwrap_err().contains(" with `replay /"));
    }
    site.ctl(&format!("init --restore {}", site.file("end"))).unwrap();
    site.write(1);

    site.await_archive();
    assert!(site.undo(1, &[], "mixed").unwrap_err().contains("several histories"));
    assert_eq!(site.undo(1, &["--from", last], "old"), Ok(site.writes - 1));
}

#[test]
fn a_state_in_memory_returns_to_each_moment() {
    returns_to_each_moment("Plain");
}

#[test]
fn a_store_returns_to_each_moment() {
    returns_to_each_moment("Stored");
}

#[test]
fn with_local_directories_a_backup_closes_the_gap_of_a_node_and_a_clean_stop_saves_the_rest() {
    let mut site = Site::new("Plain", false);
    site.write(3);
    site.await_archive();
    let before = now();
    site.write(1);
    site.await_archive();
    site.processes.kill(3);
    site.write(5);
    // The others compact their logs once they have archived them.
    wait_until(TIMEOUT, "the compaction", || {
        site.write(5);
        let nodes = site.operator(1).cluster().map(|it| it.nodes).unwrap_or_default();
        nodes.values().flat_map(|it| &it.status).filter(|it| it.first_index.0 > 40).count() == 2
    });
    // The last mark of node 3 stands for the times shortly after it.
    std::thread::sleep(Duration::from_secs(3));
    let missed = now();
    site.write(25);
    site.start(3);
    wait_until(TIMEOUT, "the notice", || {
        site.repeat("status").contains("Node 3: The log archive has a gap before")
    });
    site.repeat("health");
    site.write(2);
    (1..=3).for_each(|node| assert!(site.processes.signal(node, "TERM").success()));

    assert_eq!(
        [1, 3].map(|node| site.undo(node, &[], &format!("end{node}"))),
        [Ok(site.writes), Ok(site.writes)]
    );
    assert_eq!(site.undo(3, &["--until-time", &before], "before"), Ok(3));
    for target in [["--until-time", &missed], ["--until", "30"]] {
        let refusal = site.undo(3, &target, "missed").unwrap_err();
        assert!(refusal.contains("the archive has a gap: no file has the entries"), "{refusal}");
    }
    assert!(
        site.run(&["replay", &site.backups(3)]).unwrap_or_else(|it| (it.clone(), it)).1.contains("has a gap")
    );
}

#[test]
fn the_archive_outlasts_the_replacement_of_all_disks_between_two_backups() {
    let mut site = Site::new("Plain", true);
    site.write(3);
    site.await_archive();
    site.replace_all_disks();
    // Node 1 has the first turn of each interval, so it looks for expired files after each start.
    site.processes.kill(1);
    site.start(1);
    wait_until(TIMEOUT, "the turn of node 1", || {
        let metrics = agent(TIMEOUT).get(format!("http://{}/metrics", site.processes.address(1))).call();
        let text = metrics.and_then(|mut it| it.body_mut().read_to_string()).unwrap_or_default();
        text.contains("\nraft_backup_timestamp_seconds")
    });
    let (lines, _) = site.run(&["replay", &site.backups(1)]).unwrap();
    let mut commands = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let fourth = commands.find(|it| it["output"] == 4).unwrap();
    assert_eq!(site.undo(1, &["--until", &fourth["index"].to_string()], "before"), Ok(3));
}

#[test]
fn a_restore_needs_no_consent_if_all_disks_have_changed_since_the_last_backup() {
    let mut site = Site::new("Plain", true);
    site.write(3);
    site.await_archive();
    site.replace_all_disks();
    (1..=3).for_each(|node| site.wipe(node));
    assert_eq!(site.undo(1, &[], "end"), Ok(site.writes));
    // A node that has replaced the last disk can have saved another backup.
    let files = fs::read_dir(site.backups(1)).unwrap().map(|entry| entry.unwrap().path());
    let mut backups = Vec::from_iter(files.filter(|file| file.extension().is_some_and(|it| it == "backup")));
    backups.sort();
    backups[1..].iter().for_each(|file| fs::remove_file(file).unwrap());

    site.cluster_id = 2;
    (1..=3).for_each(|node| site.start(node));
    site.repeat(&format!("init --restore {}", site.file("end")));
    site.write(1);
}

#[test]
fn the_check_of_the_settings_refuses_another_initial_state_beside_a_running_node() {
    let mut processes = Processes::new(1);
    let program = |processes: &Processes| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_test-app"));
        command.args(processes.node_flags(1, 1));
        command
    };
    processes.spawn(1, program(&processes)).unwrap();
    processes.wait_for_log(1, "is ready");
    let check = || program(&processes).arg("--check-config").output().unwrap();
    assert!(check().status.success());
    let file = processes.data(1).join(".initial-state");
    let mut bytes = fs::read(&file).unwrap();
    let capacity = bytes.windows(8).position(|it| it == b"capacity").unwrap();
    bytes[capacity + 10] ^= 1;
    fs::write(file, bytes).unwrap();
    let output = check();
    assert!(
        !output.status.success() && String::from_utf8(output.stderr).unwrap().contains("`feed.capacity`")
    );
}

mod as_root {
    use raft_harness::small_disk::SmallDisk;

    use super::*;

    #[test]
    #[ignore = "needs root, to mount a tmpfs"]
    fn neither_the_archive_nor_its_repairs_take_the_room_of_the_next_backup() {
        let mut processes = Processes::new(1);
        let backups = processes.path("backups");
        let _disk = SmallDisk::new(backups.clone(), 24).unwrap();
        let operator = Operator::new([processes.address(1)], Duration::from_secs(5));
        let put = || {
            let command = json!({ "Put": { "key": "a", "value": "v".repeat(1_900_000) } });
            wait_for(TIMEOUT, "a write", || operator.write(&command).ok());
        };
        let start = |processes: &mut Processes, flags: &str| {
            processes.kill(1);
            let mut command = Command::new(env!("CARGO_BIN_EXE_test-app"));
            command.args(processes.node_flags(1, 1)).args(flags.split_whitespace());
            command.args(
                flags
                    .contains("archive")
                    .then_some(["--backup-to".as_ref(), backups.as_os_str()])
                    .iter()
                    .flatten(),
            );
            processes.spawn(1, command).unwrap();
        };
        start(&mut processes, "");
        put();
        let flags = "--archive-interval 1s --backup-interval 9000d --request-timeout-ms 1000";
        start(&mut processes, flags);
        processes.wait_for_log(1, "saved and verified a backup");
        let problems = || format!("{:?}", operator.cluster_health().map(|it| it.1.problems));
        wait_until(TIMEOUT, "a full archive", || {
            put();
            std::thread::sleep(Duration::from_millis(1500));
            processes.log(1).contains("too full")
        });
        // A restart replaces the hour between two repairs.
        while !problems().contains("archive_broken") {
            start(&mut processes, flags);
            let repairs = processes.log(1).matches("saved and verified a backup").count();
            put();
            wait_for(TIMEOUT, "a purge", || operator.purge().ok());
            wait_until(TIMEOUT, "a repair or the alarm", || {
                processes.log(1).matches("saved and verified a backup").count() > repairs
                    || problems().contains("archive_broken")
            });
        }

        start(&mut processes, "--archive-interval 1s --backup-interval 5s --backup-keep 1");
        processes.wait_for_log(1, "deleted files of the log archive");
        wait_until(TIMEOUT, "the end of the alarms", || !problems().contains("archive_"));
        processes.kill(1);
    }
}
