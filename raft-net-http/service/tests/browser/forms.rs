//! A page can send these requests to any origin without a preflight, so only `StrictJson` can refuse them.

use std::{future::ready, sync::mpsc};

use raft_harness::{browser::Browser, mock};
use raft_service::{
    Error, Service, StrictJson,
    actix_web::{HttpResponse, dev::Service as _},
    axum::{
        Router,
        extract::State,
        middleware::map_response,
        response::{Html, Response},
        routing,
    },
    web,
};
use serde_json::json;

use crate::support::{Command, Counters, FRAMEWORKS, Framework, Single, TIMEOUT};

const BODY: &str = r#"{"type":"Add","amount":1,"key":"a=b"}"#;

/// The form joins the name and the value with `=`, which gives [`BODY`].
const PAGE: &str = r#"<!doctype html><iframe name="result"></iframe>
<form method="post" enctype="text/plain" target="result">
    <input name='{"type":"Add","amount":1,"key":"a' value='b"}'>
</form>"#;

/// A string has the content type `text/plain`, and a `Blob` has none.
const REQUESTS: [&str; 3] = [
    "fetch(url, { method: 'POST', mode: 'no-cors', body })",
    "fetch(url, { method: 'POST', mode: 'no-cors', body: new Blob([body]) })",
    "document.forms[0].action = url; document.forms[0].submit()",
];

async fn apply(raft: Service<Counters>, StrictJson(command): StrictJson<Command>) -> Result<String, Error> {
    Ok(raft.write(command).await?.to_string())
}

/// Returns the statuses of `/api/add`, which the browser hides from another origin.
fn serve(framework: Framework, raft: Service<Counters>) -> mpsc::Receiver<u16> {
    let (sender, statuses) = mpsc::channel::<u16>();
    match framework {
        Framework::Actix => {
            tokio::spawn(raft.serve(move |app| {
                let (sender, add) = (sender.clone(), web::resource("/api/add").route(web::post().to(apply)));
                app.service(add.wrap_fn(move |request, service| {
                    let (response, sender) = (service.call(request), sender.clone());
                    async move { response.await.inspect(|it| sender.send(it.status().as_u16()).unwrap()) }
                }));
                let page = async || HttpResponse::Ok().content_type("text/html").body(PAGE);
                app.route("/api/page", web::get().to(page));
            }));
        }
        Framework::Axum => {
            let add = async |State(raft), command| apply(raft, command).await;
            let record = move |response: Response| {
                sender.send(response.status().as_u16()).unwrap();
                ready(response)
            };
            let router = Router::new()
                .route("/api/add", routing::post(add))
                .route_layer(map_response(record))
                .route("/api/page", routing::get(async || Html(PAGE)));
            tokio::spawn(raft.clone().serve_axum(router.with_state(raft)));
        }
    }
    statuses
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium and chromedriver"]
async fn strict_json_refuses_forms_and_fetches_of_another_origin() {
    let (other, browser) = (mock::always("200 OK\r\ncontent-type: text/html", PAGE), Browser::start());
    for framework in FRAMEWORKS {
        let node = Single::start(&[]).await;
        let statuses = serve(framework, node.raft.clone().with_public_routes("/api"));
        for headers in [&[][..], &["content-type: text/plain"]] {
            let response = node.send("POST /api/add", headers, BODY);
            assert_eq!(statuses.recv_timeout(TIMEOUT), Ok(200), "{framework:?}: {response:?}");
        }
        // The node's own page shows that only the origin is wrong with these requests.
        for (origin, status, count) in [(&other, 415, 2), (&node.address, 200, 5)] {
            browser.command("url", &json!({ "url": format!("http://{origin}/api/page") }));
            for request in REQUESTS {
                let address = &node.address;
                browser.run(&format!("const url = 'http://{address}/api/add', body = '{BODY}'; {request}"));
                assert_eq!(statuses.recv_timeout(TIMEOUT), Ok(status), "{framework:?}: {request}");
            }
            assert_eq!(node.raft.read(|counters| counters.0["a=b"]).await.unwrap(), count, "{framework:?}");
        }
    }
}
