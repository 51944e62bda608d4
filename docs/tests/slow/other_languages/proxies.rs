//! Streams through proxies that compress their responses, and the routes that `haproxy.cfg` forwards.

use std::{
    fs,
    net::TcpStream,
    process::{Command, Stdio},
};

use raft_harness::{
    Processes,
    any_program::raftctl,
    http::{read_until, send},
    mock, ports,
    process::Process,
    wait_until,
};

use super::{TIMEOUT, template};

const NGINX: &str = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
    http {
        access_log off; gzip on; gzip_types *; gzip_min_length 0; gzip_proxied any;
        client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
        server { listen FRONT; location / { proxy_pass http://BACK; proxy_http_version 1.1; } }
    }";

const HAPROXY: &str = "listen front
    bind FRONT
    mode http
    timeout connect 1m
    timeout client 5m
    timeout server 5m
    compression algo gzip
    server node BACK
";

const EXPRESS: &str = "const [host, port] = 'FRONT'.split(':');
    const proxy = require('http-proxy-middleware').createProxyMiddleware({ target: 'http://BACK' });
    require('express')().use(require('compression')()).use(proxy).listen(port, host);";

#[test]
#[ignore = "needs nginx, HAProxy, and Express in NODE_PATH"]
fn each_event_passes_a_proxy_with_compression() {
    let (nodes, _) = template(1, false, &[]);
    let (config, token) = (nodes.path("config"), nodes.path("token").display().to_string());
    fs::write(&token, "ada-token").unwrap();
    let proxies =
        [("nginx", &["-p", ".", "-c"][..], NGINX), ("haproxy", &["-f"], HAPROXY), ("node", &[], EXPRESS)];
    for (program, options, text) in proxies {
        let front = ports::reserve().to_string();
        fs::write(&config, text.replace("FRONT", &front).replace("BACK", &nodes.address(1))).unwrap();
        let _proxy =
            Process::spawn(Command::new(program).args(options).arg(&config).current_dir(nodes.path("")))
                .unwrap();
        wait_until(TIMEOUT, "the proxy", || TcpStream::connect(&front).is_ok());
        let follow = |path| {
            let mut curl = Command::new("curl");
            curl.args([
                "-sN",
                "--compressed",
                "--noproxy",
                "*",
                "--max-time",
                "60",
                "--oauth2-bearer",
                "ada-token",
            ]);
            let mut curl =
                Process::spawn(curl.arg(format!("http://{front}{path}")).stdout(Stdio::piped())).unwrap();
            (curl.stdout.take().unwrap(), curl)
        };
        read_until(&mut follow("/raft/v1/events?status=false").0, "\n\n");
        let (mut events, _curl) = follow("/events");
        read_until(&mut events, "event: position");
        for (kind, more) in [("hold", r#","seconds":600"#), ("confirm", "")] {
            let request = format!(r#"{{"type":"{kind}","seat":"{program}"{more}}}"#);
            raftctl(&nodes.address(1), &["write", "--login-file", &token, &request]).unwrap();
        }
        read_until(&mut events, &format!(r#""seat":"{program}""#));
    }
}

#[test]
#[ignore = "needs HAProxy"]
fn the_shipped_proxy_forwards_no_route_of_operators_or_nodes_in_any_spelling() {
    let (scratch, front, back) =
        (Processes::new(1), ports::reserve().to_string(), mock::always("200 OK", ""));
    let mut config = include_str!("../../../deploy/haproxy.cfg").replace("check 2s", "check 1m");
    for (port, address) in (7000..).zip([&front, &back, &back, &back]) {
        config = config.replace(&format!("127.0.0.1:{port}"), address);
    }
    fs::write(scratch.path("config"), config).unwrap();
    let _proxy = Process::spawn(Command::new("haproxy").arg("-f").arg(scratch.path("config"))).unwrap();
    wait_until(TIMEOUT, "the proxy", || TcpStream::connect(&front).is_ok());
    let forwarded = "/ /readyz /rafting /rooms/raft/a%20b /metrics/own /raft/v1/write /raft/v1/query?a=% \
                     /raft/v1/session /raft/session /raft/v1/login /raft/v1/is-leader /raft/v1/shards/count \
                     /raft/v1/shards/find /raft/v1/openapi.json";
    let denied = "/raft /raft/ /raft/v1/backup /raft/v1/link /raft/v1/request /raft/v1/shards /metrics \
                  /%6detrics /%72aft/v1/backup /raft%2Fv1/backup /raft/v1/%62ackup /RAFT/v1/backup \
                  //raft/v1/backup /raft//v1/backup /./raft/v1/backup /a/%2e%2e/raft/v1/backup \
                  /raft/v1/write/../backup /raft/v1/backup?/raft/v1/write /raft/v1/backup%zz \
                  http://localhost/raft/v1/backup";
    for (paths, status) in [(forwarded, "200"), (denied, "403")] {
        for path in paths.split(' ') {
            let response = send(&*front, &format!("GET {path}"), "host: localhost\r\n", "");
            assert_eq!(&response[9..12], status, "{path}");
        }
    }
}
