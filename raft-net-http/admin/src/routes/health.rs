//! Health checks for load balancers and orchestrators.

use actix_web::{HttpResponse, web};

use crate::state::{readiness::with_group, shared::Shared};

/// Reports whether the process works. If not, a restart can help. So this does not depend on the leader, the
/// disk or the other nodes.
pub(crate) async fn livez(shared: web::Data<Shared>) -> HttpResponse {
    let mut statuses = shared.process.statuses().await.into_iter();
    match statuses.find_map(|(node, status)| Some(with_group(&shared.process, node.group(), status.failure?)))
    {
        None => HttpResponse::Ok().body("ok\n"),
        Some(reason) => HttpResponse::ServiceUnavailable().body(format!("failed: {reason}\n")),
    }
}

/// Reports whether this node can serve clients.
pub(crate) async fn readyz(shared: web::Data<Shared>) -> HttpResponse {
    match shared.readiness.check(&shared.process).await {
        Ok(()) => HttpResponse::Ok().body("ok\n"),
        Err(reason) => HttpResponse::ServiceUnavailable().body(format!("not ready: {reason}\n")),
    }
}
