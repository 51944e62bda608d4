//! The default HTTP client of each language sends writes without any retry.

use super::{run, template};

const CLIENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/slow/other_languages/default_clients");

#[test]
#[ignore = "needs Java, Go, Python and Node"]
fn no_write_of_a_default_client_fails() {
    for has_tls in [false, true] {
        // A single node has no elections, which would fail the writes in progress.
        let (nodes, urls) = template(1, has_tls, &["--request-timeout-ms=1m"]);
        let trust = "export SSL_CERT_FILE=certs/client/ca.pem NODE_EXTRA_CA_CERTS=certs/client/ca.pem
            keytool -importcert -noprompt -file $SSL_CERT_FILE -keystore trusted -storepass secret
            export JAVA_TOOL_OPTIONS=$(echo -Djavax.net.ssl.trustStore{=trusted,Password=secret})";
        let script = format!(
            "{}\nexport URL={}/raft/v1/write no_proxy='*' GOCACHE=$PWD/go
             java {CLIENTS}/Writes.java; go run {CLIENTS}/writes.go
             python3 {CLIENTS}/writes.py; node {CLIENTS}/writes.mjs",
            if has_tls { trust } else { "" },
            urls[0]
        );
        run(&nodes, &script);
    }
}
