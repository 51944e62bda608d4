//! Processes with the settings of `compose.yaml` and `raft.service`.

use std::{fs, process::Command, time::Duration};

use raft_harness::{Processes, any_program::raftctl, wait_until};

use super::PROGRAM;

const COMPOSE: &str = include_str!("../../../docs/deploy/compose.yaml");
const UNIT: &str = include_str!("../../../docs/deploy/raft.service");
const TIMEOUT: Duration = Duration::from_secs(90);

fn await_health(nodes: &Processes) {
    wait_until(TIMEOUT, "health", || raftctl(&nodes.address(1), &["health"]).is_ok());
}

fn start_container(nodes: &mut Processes, node: usize) {
    let lines =
        COMPOSE.lines().skip_while(|it| !it.starts_with("x-settings")).take_while(|it| !it.is_empty());
    let mut command = Command::new(PROGRAM);
    for (name, value) in
        lines.filter_map(|it| it.trim().split_once(": ")).filter(|it| it.0.starts_with("RAFT_"))
    {
        let value = value.trim_matches('"').replace("/backups", nodes.path("backups").to_str().unwrap());
        command.env(
            name,
            (1..=3).fold(value, |it, id| it.replace(&format!("node{id}:7001"), &nodes.address(id))),
        );
    }
    command.arg("serve").env("RAFT_NODE_ID", node.to_string());
    command.env("RAFT_DATA", nodes.data(node)).env("RAFT_ADDRESS", nodes.address(node));
    // A busy machine must cause no elections.
    command.args(["--election-timeout-min-ms=1500", "--election-timeout-max-ms=2500"]);
    nodes.spawn(node, command).unwrap();
}

#[test]
fn the_nodes_of_the_compose_file_save_a_backup_and_heal_a_lost_volume() {
    let mut nodes = Processes::new(3);
    fs::create_dir(nodes.path("backups")).unwrap();
    (1..=3).for_each(|node| start_container(&mut nodes, node));
    wait_until(TIMEOUT, "init", || raftctl(&nodes.address(1), &["init"]).is_ok());
    await_health(&nodes);
    wait_until(TIMEOUT, "a backup", || {
        (1..=3).any(|node| nodes.log(node).contains("saved and verified a backup"))
    });
    assert_eq!(nodes.signal(3, "TERM").code(), Some(0));
    fs::remove_dir_all(nodes.data(3)).unwrap();
    start_container(&mut nodes, 3);
    await_health(&nodes);
}

#[test]
fn the_node_of_the_unit_survives_a_reload_and_a_refused_start_is_restarted() {
    let values = |key: &'static str| UNIT.lines().filter_map(move |line| line.strip_prefix(key));
    let mut nodes = Processes::new(1);
    let (file, address) = (nodes.path("node.toml"), nodes.address(1));
    let config =
        format!("node_id = 1\naddress = {address:?}\nmembers = \"1={address}\"\ndata = {:?}", nodes.data(1));
    fs::write(&file, config + "\ntrust_loopback = true").unwrap();
    let exec_start = || {
        let line =
            values("ExecStart=").next().unwrap().replace("/etc/raft/node.toml", file.to_str().unwrap());
        let mut command = Command::new(PROGRAM);
        command
            .args(line.split(' ').skip(1))
            .envs(values("Environment=").filter_map(|it| it.split_once('=')));
        command
    };
    nodes.spawn(1, exec_start()).unwrap();
    wait_until(TIMEOUT, "init", || raftctl(&address, &["init"]).is_ok());
    await_health(&nodes);
    assert!(values("ExecReload=").all(|line| line.contains("-HUP")));
    nodes.send_signal(1, "HUP");

    // The first process still has the port and the directory.
    let code = exec_start().output().unwrap().status.code().unwrap();
    let is_final =
        values("RestartPreventExitStatus=").flat_map(str::split_whitespace).any(|it| it == code.to_string());
    assert!(code != 0 && !is_final, "{code}");
    await_health(&nodes);
    assert_eq!(nodes.signal(1, "TERM").code(), Some(0));
}
