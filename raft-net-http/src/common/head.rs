//! Routes for `HEAD`, which HTTP requires beside each `GET`. actix-web omits the body by itself.

use actix_web::{HttpResponse, Route, body, guard, web};

/// Returns a route for both methods.
pub fn get_or_head() -> Route {
    web::route().guard(guard::Any(guard::Get()).or(guard::Head()))
}

/// Responds to `HEAD` without starting a stream, which is endless or expensive.
pub fn head_of_stream(content_type: &'static str) -> Route {
    web::head()
        .to(move || async move { HttpResponse::Ok().content_type(content_type).body(body::None::new()) })
}
