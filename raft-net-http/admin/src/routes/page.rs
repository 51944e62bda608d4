//! `GET /raft/`: the dashboard. The page contains no data, so everyone may load it. The page of one group
//! reads `GET /raft/v1/events`, and its buttons use the routes for operators. The overview of several groups
//! polls `GET /raft/v1/groups`, and the page of the tables `GET /raft/v1/tables`.

use actix_web::{HttpRequest, HttpResponse, web};
use raft_net_http::{guard::for_everyone, internal::get_or_head};

const HTML: &str = "text/html; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

const GROUP_PAGE: &str = include_str!("page/index.html");
const OVERVIEW_PAGE: &str = include_str!("page/overview.html");

/// The files that the page of one group loads: the path, the type and the text of each.
const FILES: [(&str, &str, &str); 15] = [
    ("/raft/page.css", STYLE, include_str!("page/page.css")),
    ("/raft/page.js", SCRIPT, include_str!("page/page.js")),
    ("/raft/actions.js", SCRIPT, include_str!("page/actions.js")),
    ("/raft/dom.js", SCRIPT, include_str!("page/dom.js")),
    ("/raft/focus.js", SCRIPT, include_str!("page/focus.js")),
    ("/raft/story.js", SCRIPT, include_str!("page/story.js")),
    ("/raft/stream.js", SCRIPT, include_str!("page/stream.js")),
    ("/raft/ring.js", SCRIPT, include_str!("page/ring.js")),
    ("/raft/log.js", SCRIPT, include_str!("page/log.js")),
    ("/raft/outboxes.js", SCRIPT, include_str!("page/outboxes.js")),
    ("/raft/curves.js", SCRIPT, include_str!("page/curves.js")),
    ("/raft/stage.js", SCRIPT, include_str!("page/stage.js")),
    ("/raft/theme.js", SCRIPT, include_str!("page/theme.js")),
    ("/raft/tour.js", SCRIPT, include_str!("page/tour.js")),
    ("/raft/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
];

/// The files that only the overview loads.
const OVERVIEW_FILES: [(&str, &str, &str); 4] = [
    ("/raft/overview.css", STYLE, include_str!("page/overview.css")),
    ("/raft/overview.js", SCRIPT, include_str!("page/overview.js")),
    ("/raft/sections.js", SCRIPT, include_str!("page/sections.js")),
    ("/raft/patch.js", SCRIPT, include_str!("page/patch.js")),
];

/// The page of the tables, and the files that only it loads.
const TABLES_FILES: [(&str, &str, &str); 4] = [
    ("/raft/texts.js", SCRIPT, include_str!("page/texts.js")),
    ("/raft/tables.html", HTML, include_str!("page/tables.html")),
    ("/raft/tables.css", STYLE, include_str!("page/tables.css")),
    ("/raft/tables.js", SCRIPT, include_str!("page/tables.js")),
];

/// The page loads only its own files, and talks only to its own node. It can't create markup from text, so
/// names and errors from other machines can't contain scripts. No other site can show it in a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

pub(crate) fn routes(config: &mut web::ServiceConfig, has_groups: bool) {
    config.service(for_everyone(web::resource("/raft").to(async || web::Redirect::to("/raft/"))));
    let page = move |request: HttpRequest| async move {
        let names_group: bool = request.query_string().split('&').any(|pair| pair.starts_with("group="));
        file(HTML, if has_groups && !names_group { OVERVIEW_PAGE } else { GROUP_PAGE })
    };
    config.service(for_everyone(web::resource("/raft/").route(get_or_head().to(page))));
    for (path, content_type, text) in FILES.into_iter().chain(OVERVIEW_FILES).chain(TABLES_FILES) {
        let route = get_or_head().to(move || async move { file(content_type, text) });
        config.service(for_everyone(web::resource(path).route(route)));
    }
}

fn file(content_type: &'static str, text: &'static str) -> HttpResponse {
    HttpResponse::Ok()
        .content_type(content_type)
        .insert_header(("content-security-policy", POLICY))
        .insert_header(("x-content-type-options", "nosniff"))
        .insert_header(("referrer-policy", "no-referrer"))
        // After an upgrade of the node, the browser must not use old files.
        .insert_header(("cache-control", "no-cache"))
        .body(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_loads_fast_even_over_a_slow_connection() {
        let bytes: usize = GROUP_PAGE.len() + FILES.iter().map(|(_, _, text)| text.len()).sum::<usize>();
        assert!(bytes <= 72 << 10, "the files of the page have {bytes} bytes");
    }
}
