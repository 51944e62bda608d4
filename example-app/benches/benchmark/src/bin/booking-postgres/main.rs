//! The two measured routes of `example-app/booking`, on PostgreSQL. Each request is one prepared statement.
//!
//! The arguments are the address, the URL of an empty database, and the users, as in `ada=TOKEN1,bob=TOKEN2`.

use std::{collections::HashMap, env, error::Error, sync::Arc};

use axum::{
    Json, Router,
    extract::{Query, State},
    http::{HeaderMap, StatusCode, header},
    response::IntoResponse,
    routing::{get, post},
    serve::ListenerExt,
};
use deadpool_postgres::{Manager, Pool};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio_postgres::{NoTls, Row, types::ToSql};

const POOL_SIZE: usize = 32;

/// The example has the same allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

struct App {
    pool: Pool,
    /// The user of each token.
    users: HashMap<String, String>,
}

impl App {
    fn user(&self, headers: &HeaderMap) -> Result<&String, StatusCode> {
        let token =
            headers.get(header::AUTHORIZATION).and_then(|it| it.to_str().ok()?.strip_prefix("Bearer "));
        token.and_then(|token| self.users.get(token)).ok_or(StatusCode::UNAUTHORIZED)
    }

    async fn query(&self, text: &str, values: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, StatusCode> {
        let client = self.pool.get().await.map_err(unavailable)?;
        let statement = client.prepare_cached(text).await.map_err(unavailable)?;
        client.query(&statement, values).await.map_err(unavailable)
    }
}

fn unavailable(error: impl Error) -> StatusCode {
    eprintln!("a statement has failed: {error:?}");
    StatusCode::SERVICE_UNAVAILABLE
}

fn require(holds: bool) -> Result<(), StatusCode> {
    if holds { Ok(()) } else { Err(StatusCode::BAD_REQUEST) }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewBooking {
    room: String,
    from: i64,
    to: i64,
    hold_seconds: i32,
}

async fn hold(
    State(app): State<Arc<App>>,
    headers: HeaderMap,
    Json(NewBooking { room, from, to, hold_seconds }): Json<NewBooking>,
) -> Result<impl IntoResponse, StatusCode> {
    let user = app.user(&headers)?;
    let key = headers.get("idempotency-key").and_then(|it| it.to_str().ok()).unwrap_or_default();
    require((1..=255).contains(&key.len()) && (0..to).contains(&from) && (1..=3600).contains(&hold_seconds))?;
    require(
        (1..=32).contains(&room.len()) && room.chars().all(|it| it.is_ascii_alphanumeric() || it == '-'),
    )?;
    let text = "SELECT * FROM hold($1, $2, $3, $4, $5, $6)";
    let rows = app.query(text, &[user, &key, &room, &from, &to, &hold_seconds]).await?;
    let status = StatusCode::from_u16(rows[0].get::<_, i32>(0) as u16).map_err(unavailable)?;
    Ok((status, [(header::CONTENT_TYPE, "application/json")], rows[0].get::<_, String>(1)))
}

#[derive(Deserialize)]
struct Paging {
    after: Option<i64>,
    limit: Option<i64>,
}

#[derive(Serialize)]
struct Booking {
    id: i64,
    customer: String,
    room: String,
    from: i64,
    to: i64,
    paid: bool,
}

#[derive(Serialize)]
struct Page {
    items: Vec<Booking>,
    next: Option<String>,
}

async fn mine(
    State(app): State<Arc<App>>,
    headers: HeaderMap,
    Query(paging): Query<Paging>,
) -> Result<Json<Page>, StatusCode> {
    let (user, limit) = (app.user(&headers)?, paging.limit.unwrap_or(20));
    require((1..=100).contains(&limit))?;
    // With the limit or the position as a parameter, PostgreSQL can plan each execution again.
    let (position, end) = (if paging.after.is_some() { "AND id > $2" } else { "" }, limit + 1);
    let text = format!(
        "SELECT id, room, starts, ends, paid FROM bookings
         WHERE customer = $1 {position} ORDER BY id LIMIT {end}"
    );
    let rows = match &paging.after {
        Some(after) => app.query(&text, &[user, after]).await?,
        None => app.query(&text, &[user]).await?,
    };
    let items = Vec::from_iter(rows.iter().take(limit as usize).map(|row| Booking {
        id: row.get(0),
        customer: user.clone(),
        room: row.get(1),
        from: row.get(2),
        to: row.get(3),
        paid: row.get(4),
    }));
    let next = items.last().filter(|_| rows.len() > items.len()).map(|last| last.id.to_string());
    Ok(Json(Page { items, next }))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [address, url, users] = &Vec::from_iter(env::args().skip(1))[..] else {
        return Err("pass the address, the URL of the database, and the users".into());
    };
    let users = users.split(',').filter_map(|pair| pair.split_once('='));
    let users = users.map(|(user, token)| (token.to_owned(), user.to_owned())).collect();
    let pool = Pool::builder(Manager::new(url.parse()?, NoTls)).max_size(POOL_SIZE).build()?;
    pool.get().await?.batch_execute(include_str!("schema.sql")).await?;
    let router = Router::new().route("/bookings", post(hold)).route("/me/bookings", get(mine));
    let listener = TcpListener::bind(address).await?.tap_io(|stream| _ = stream.set_nodelay(true));
    Ok(axum::serve(listener, router.with_state(Arc::new(App { pool, users }))).await?)
}
