//! Runs the programs of the README, the tutorial and the guides, with the commands that the pages show.

use crate::{
    programs::program,
    session::{self, isolated_bash, session_of},
};

#[track_caller]
fn check_session(path: &str, commands: &str) {
    session::check_session(isolated_bash(path).env("RAFTCTL", program("raftctl")), commands);
}

/// Reads a file, given its path from the root of the workspace.
fn read(path: &str) -> String {
    let text = std::fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR")));
    text.unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// `.ci/run packages` sets `README_PROGRAM` to a build from outside the workspace.
#[test]
fn the_program_of_the_readme_has_30_lines_with_snapshots_and_the_dashboard() {
    assert!(read("example-app/counter/src/main.rs").lines().count() <= 30);
    let counter = std::env::var("README_PROGRAM").unwrap_or(program("counter").to_owned());
    // `raftctl dev` takes snapshots, too, so their number varies.
    let more = "$ raftctl backup save counter.backup\nsaved counter.backup: the state of cluster 1 [..]\n\
                $ raftctl snapshot >taken && ls data/node1/snapshots | grep -om1 snap\nsnap\n\
                $ curl -s localhost:7003/raft/ | grep -c '<html'\n1\n\
                $ curl -s -o refusal -w '%{http_code}\\n' --json 1 localhost:7001/raft/v1/write\n403\n\
                $ grep -o 'node 2 is ready' data/node2/log.txt\nnode 2 is ready\n";
    check_session(&counter, &(session_of(&read("README.md")) + more));
}

#[test]
fn the_counter_adds_on_every_node() {
    check_session(program("counter"), &session_of(&read("docs/src/start.md")));
}

/// `.ci/run newest_dependencies` also sets `README_RAFTCTL`.
#[test]
fn the_program_of_the_readme_runs_with_tls() {
    let session = r#"$ raftctl certs new --cluster 1 --node={1,2,3}=127.0.0.1 >created
$ export RAFT_CLUSTER_ID=1 RAFT_MEMBERS=1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003
$ own() { printf '%s\n' "node_id=$n" "address='127.0.0.1:700$n'" "data='node$n'" "certs='certs/node-$n'"; }
$ for n in 1 2 3; do own >node$n.toml; cargo run -- --config node$n.toml >started; done
$ raftctl --certs certs/operator init
created the cluster
$ raftctl --certs certs/operator health --wait 1m
Node [..] leads. The cluster can lose one node.
$ add() { (cd certs/client; curl -sS --cacert ca.pem --cert cert.pem --key key.pem -X POST "$1"); }
$ for n in 1 2 3; do add https://127.0.0.1:700$n/add/14; done
14
28
42
$ curl -s --cacert certs/client/ca.pem -o refusal -w '%{http_code}\n' -X POST https://127.0.0.1:7001/add/1
401
$ raftctl --certs certs/operator backup save counter.backup
saved counter.backup: [..]
"#;
    let counter = std::env::var("README_PROGRAM").unwrap_or(program("counter").to_owned());
    let raftctl = std::env::var("README_RAFTCTL").unwrap_or(program("raftctl").to_owned());
    session::check_session(isolated_bash(&counter).env("RAFTCTL", raftctl), session);
}

#[test]
fn the_composed_counter_survives_the_loss_of_a_node() {
    let run = |node| format!("$ cargo run {node}\nnode {node} is ready at http://127.0.0.1:700{node}\n");
    let three_nodes = [1, 2, 3].map(run).concat();
    let guide = session_of(&read("docs/src/guides/compose.md"));
    let kill = "$ pkill -9 -f 'counter 1'\n$ curl -X POST localhost:7002/add/0\n42\n";
    let again = run(1) + "$ curl -X POST localhost:7001/add/1\n43\n$ stop\n";
    check_session(program("composed-counter"), &(three_nodes + &guide + kill + &again));
}

#[test]
fn the_composed_template_reserves_seats() {
    let session = "$ dev_cluster\n\
                   $ curl -X POST localhost:7001/seats/A1/hold/ada/60\nok\n\
                   $ curl -X POST localhost:7002/seats/A1/hold/bob/60\nthe seat is taken\n\
                   $ curl -X POST localhost:7002/seats/A1/confirm/ada\nok\n\
                   $ curl localhost:7003/seats/A1\nada\n\
                   $ curl -X POST localhost:7001/seats/B2/hold/bob/0\nok\n\
                   $ curl -X POST localhost:7001/seats/B2/confirm/bob\n\
                   this customer does not hold the seat\n";
    check_session(env!("CARGO_BIN_EXE_composed-seats"), session);
}

#[test]
fn the_bank_responds_alike_with_actix_web_and_with_axum() {
    for bank in [program("bank"), program("bank-axum")] {
        check_session(bank, &session_of(&read("docs/src/guides/service.md")));
    }
}

#[test]
fn the_bank_applies_a_retry_once() {
    check_session(program("bank"), &session_of(&read("docs/src/guides/retries.md")));
}

#[test]
fn the_template_reserves_seats() {
    let page = read("example-app/template/README.md");
    let settings = page.lines().find(|line| line.starts_with("export ")).expect("the page has settings");
    let more = r#"$ for _ in {1..600}; do grep -h webhook- data/node*/log.txt >sales && break; sleep 0.1; done
$ head -1 sales
[..]event webhook-[..]: {"type":"sold","ticket":1,"seat":"A1","user":"ada"}
"#;
    check_session(env!("CARGO_BIN_EXE_template"), &format!("$ {settings}\n{}{more}", session_of(&page)));
}

/// Only the paths and the hosts differ from the file.
#[test]
fn the_template_runs_with_the_production_setup() {
    let session = r#"$ raftctl certs new --cluster 1 --node={1=127.0.0.1,2=127.0.0.2,3=127.0.0.3} >created
$ paths() { sed "s|/var/lib/raft|node$n|; s|/etc/raft/certs|certs/node-$n|; s|/mnt/||"; }
$ hosts() { sed "s/id = 1/id = $n/; s/=10[.]/=127./g; s/0[.]0[.]0[.]0/127.0.0.$n/"; }
$ for n in 1 2 3; do paths <"$DOCS/../example-app/template/node.toml" | hosts >node$n.toml; done
$ printf '%s\n' 'api_users=["ada=ada-token"]' 'webhook="stderr"' | tee -a node?.toml >added
$ mkdir -p backups/raft
$ for n in 1 2 3; do cargo run -- --config node$n.toml >started; done
$ raftctl --certs certs/operator init
created the cluster
$ raftctl --certs certs/operator health --wait 1m
Node [..] leads. The cluster can lose one node.
[..]
$ post() { curl -sS --cacert certs/client/ca.pem "https://127.0.0.2:7001$1" --json "${@:2}" | grep .; }
$ hold='{"type":"hold","seat":"A1","seconds":60}'
$ post /raft/v1/write "$hold" --oauth2-bearer ada-token -H 'idempotency-key: 1'
{"type":"held"}
$ post /raft/v1/write "$hold" --cert certs/operator/cert.pem --key certs/operator/key.pem
{"error":"unauthenticated","message":"send the header `Authorization: Bearer TOKEN`","done":"no"}
$ cat output\ ? | grep -c notice
0
"#;
    check_session(env!("CARGO_BIN_EXE_template"), session);
}

#[test]
fn the_groups_of_the_guide_count_on_every_node() {
    check_session(program("groups"), &session_of(&read("docs/src/guides/groups.md")));
}

/// The guide begins with the example application, which has its own tests.
#[test]
fn the_sharded_counters_of_the_guide_keep_their_values_when_shards_move() {
    let page = read("docs/src/guides/shards.md");
    let (_, own) = page.split_once("## Build your own").expect("the guide has this section");
    check_session(program("shards"), &session_of(own));
}

/// Runs chapters in one shell, because each continues with the cluster of the previous one.
#[track_caller]
fn check_chapters(before: &str, chapters: &[&str], after: &str) {
    let pages: String = chapters.iter().map(|name| read(&format!("docs/src/tutorial/{name}.md"))).collect();
    check_session(program("shop-1"), &format!("$ TERMINAL=1\n{before}{}{after}", session_of(&pages)));
}

#[test]
fn the_shop_sells_each_order_once_although_all_its_nodes_die() {
    check_chapters("", &["shop", "three-nodes"], "$ grep -c 'has exited' 'output dev'\n3\n");
}

/// The pages also show what the commands print to stderr. The test does not wait a minute for the archive.
#[test]
fn the_shop_survives_a_lost_disk_a_release_a_rollback_and_a_mistake() {
    let before = "$ exec 2>&1; export RAFT_ARCHIVE_INTERVAL=1s\n";
    check_chapters(before, &["three-machines", "upgrade", "rollback", "sql", "undo"], "");
}

#[test]
fn the_template_starts_as_its_guide_shows() {
    check_session(env!("CARGO_BIN_EXE_template"), &session_of(&read("docs/src/guides/database.md")));
}
