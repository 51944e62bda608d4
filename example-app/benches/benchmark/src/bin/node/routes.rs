//! The routes of the three forms without shards.

/// Defines `serve` for a type of service. `$get` looks up a key in its state.
macro_rules! routes {
    ($service:ty, $get:expr) => {
        use raft_service::{Error, web};

        /// Stores `count` entries in one command.
        async fn put(raft: $service, path: web::Path<(u64, u64, usize)>) -> Result<String, Error> {
            let (first, count, value_bytes) = path.into_inner();
            let rows = (first..first + count).map(|key| (format!("key-{key:09}"), "v".repeat(value_bytes)));
            raft.write(rows.collect::<Vec<_>>()).await.map(|()| String::new())
        }

        async fn get(raft: $service, key: web::Path<u64>) -> Result<Option<String>, Error> {
            let key = format!("key-{:09}", *key);
            raft.read(move |state| $get(state, key.as_str())).await
        }

        async fn serve(raft: $service) -> std::process::ExitCode {
            let routes = |app: &mut web::ServiceConfig| {
                app.route("/put/{first}/{count}/{bytes}", web::post().to(put));
                app.route("/get/{key}", web::get().to(get));
            };
            raft.serve(routes).await
        }
    };
}
