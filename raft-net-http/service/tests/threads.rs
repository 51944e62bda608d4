//! The compiler checks these promises. The API comparison misses them, because futures have no names.

use raft_service::{
    Service, ShardedService,
    actix_web::web::ServiceConfig,
    axum::Router,
    raft_net_http::{Endpoint, run},
    serve_witness,
};

use crate::support::Counters;

fn is_send(_: impl Future + Send) {}

#[allow(dead_code, reason = "it only has to compile")]
fn a_service_can_start_and_serve_in_a_task(
    single: Service<Counters>,
    sharded: ShardedService<Counters>,
    endpoint: &Endpoint,
) {
    let no_routes = |_: &mut ServiceConfig| {};
    is_send(Service::start(Counters::default()));
    is_send(ShardedService::<Counters>::start());
    is_send(serve_witness(single.settings()));
    is_send(run(single.node(), endpoint, single.settings(), no_routes));
    is_send(single.clone().serve_axum(Router::new()));
    is_send(single.serve(no_routes));
    is_send(sharded.serve(no_routes));
}
