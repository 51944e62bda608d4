//! Lists all routes.

use actix_web::{FromRequest, Handler, HttpResponse, Resource, Responder, ResponseError, web};
use raft_actor::BatchStateMachine;
use raft_actor_admin::metrics::AppMetrics;
use raft_net_http::guard::for_viewers;

use super::{Api, Keys, error::ApiError, keys, leases, maintenance, members, session, status, watch};

/// The path prefixes of the routes that etcd has, too. etcd 3.5 has only the first two, and old clients use
/// the last one.
const PREFIXES: [&str; 3] = ["/v3", "/v3beta", "/v3alpha"];

/// Adds the routes for the store.
pub fn key_routes(keys: web::Data<Keys>) -> impl FnOnce(&mut web::ServiceConfig) {
    move |config| {
        for prefix in PREFIXES {
            config.service(vec![
                post(prefix, "kv/put", keys::put),
                post(prefix, "kv/range", keys::range),
                post(prefix, "kv/deleterange", keys::delete_range),
                post(prefix, "kv/txn", keys::txn),
                post(prefix, "kv/compaction", keys::compaction),
                post(prefix, "watch", watch::watch).get(watch::open_socket),
                post(prefix, "lease/grant", leases::grant),
                post(prefix, "lease/keepalive", leases::keep_alive),
                post(prefix, "lease/timetolive", leases::time_to_live),
                post(prefix, "lease/revoke", leases::revoke),
                post(prefix, "lease/leases", leases::leases),
                post(prefix, "kv/lease/timetolive", leases::time_to_live),
                post(prefix, "kv/lease/revoke", leases::revoke),
                post(prefix, "kv/lease/leases", leases::leases),
                post(prefix, "maintenance/alarm", maintenance::alarm),
                post(prefix, "maintenance/hash", maintenance::hash),
                post(prefix, "maintenance/hashkv", maintenance::hash),
                post(prefix, "maintenance/defragment", maintenance::defragment),
                post(prefix, "auth/status", maintenance::auth_status),
                post(prefix, "auth/authenticate", maintenance::authenticate),
            ]);
        }
        config.app_data(keys.clone()).service(post("/raft", "session", session::open));
    }
}

/// Adds the metrics of the store. The admin routes find them only in the data of the whole application.
pub fn key_metrics(keys: web::Data<Keys>) -> impl FnOnce(&mut web::ServiceConfig) {
    move |config| _ = config.app_data(AppMetrics::new(move || status::metrics(keys.clone())))
}

/// A witness has no keys. It rejects all requests for keys with status 503, so that clients ask another node.
pub fn witness_routes(config: &mut web::ServiceConfig) {
    let reject = || async {
        let words = "this node is a witness: it votes, but stores no keys; ask another member";
        Err::<HttpResponse, _>(ApiError::unavailable(words))
    };
    for prefix in PREFIXES {
        for group in ["kv", "lease", "watch"] {
            config.service(web::resource(format!("{prefix}/{group}{{rest:.*}}")).to(reject));
        }
    }
    config.service(web::resource("/raft/session").to(reject));
}

/// Adds the routes about a node and its cluster that need the role `client`.
pub fn routes<S: BatchStateMachine>(api: web::Data<Api<S>>) -> impl FnOnce(&mut web::ServiceConfig) {
    move |config| {
        for prefix in PREFIXES {
            config.service(post(prefix, "cluster/member/list", members::list::<S>));
            config.service(post(prefix, "maintenance/status", status::status::<S>));
        }
        config
            .app_data(api)
            .service(resource("/version").get(status::version).head(status::version))
            .default_service(web::to(|| async { ApiError::not_found().error_response() }));
    }
}

/// Adds the routes that need another role. Only operators may change the cluster.
pub fn open_routes<S: BatchStateMachine>(api: web::Data<Api<S>>) -> impl FnOnce(&mut web::ServiceConfig) {
    move |config| {
        for prefix in PREFIXES {
            for route in [
                post(prefix, "cluster/member/add", members::add::<S>),
                post(prefix, "cluster/member/promote", members::promote::<S>),
                post(prefix, "cluster/member/remove", members::remove::<S>),
                post(prefix, "cluster/member/update", members::update::<S>),
                post(prefix, "maintenance/transfer-leadership", members::transfer_leadership::<S>),
            ] {
                config.service(api.guard.operator_route(route));
            }
        }
        config
            .app_data(api)
            .service(for_viewers(resource("/health").get(status::health::<S>).head(status::health::<S>)));
    }
}

fn post<F, Args>(prefix: &str, path: &str, handler: F) -> Resource
where
    F: Handler<Args, Output: Responder + 'static>,
    Args: FromRequest + 'static,
{
    resource(&format!("{prefix}/{path}")).post(handler)
}

fn resource(path: &str) -> Resource {
    web::resource(path).default_service(web::to(|| async { ApiError::method_not_allowed().error_response() }))
}
