//! `GET /raft/v1/groups`: the state of all Raft groups on all nodes. With `?words=true`, the much shorter
//! form that the dashboard polls.

use std::time::Duration;

use actix_web::{
    HttpResponse,
    http::header::ContentType,
    web::{self, Bytes},
};
use serde::Deserialize;
use tokio::time::Instant;

use crate::{answer::json, overview::OverviewWords, state::shared::Shared};

/// All pages share a survey for this long, so that the load on the cluster does not grow with their number.
const SHARE_FOR: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
pub(crate) struct Wanted {
    words: bool,
}

pub(crate) async fn overview(shared: web::Data<Shared>, wanted: Option<web::Query<Wanted>>) -> HttpResponse {
    match shared.process.groups() {
        None => HttpResponse::Ok().json(()),
        Some(_) if wanted.is_some_and(|wanted| wanted.words) => {
            HttpResponse::Ok().content_type(ContentType::json()).body(words(&shared).await)
        }
        Some(_) => HttpResponse::Ok().json(shared.survey(None).await.overview()),
    }
}

async fn words(shared: &Shared) -> Bytes {
    let mut last = shared.last_overview.lock().await;
    if let Some((_, words)) = last.as_ref().filter(|(ended, _)| ended.elapsed() < SHARE_FOR) {
        return words.clone();
    }
    let words: Bytes = json(&OverviewWords::new(&shared.process, &shared.survey(None).await)).into();
    *last = Some((Instant::now(), words.clone()));
    words
}
