//! A change feed as server-sent events.

use std::{
    convert::Infallible,
    fmt,
    future::{Ready, ready},
    time::Duration,
};

use actix_web::{FromRequest, HttpRequest, HttpResponse, Responder, body::BoxBody, dev::Payload, web::Bytes};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use raft_actor::{FeedError, FeedEvent, FeedReader, ReadError, internal::FeedHistory};
use raft_actor_client::error::ErrorKind;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, timeout_at};

use crate::error::Error;

/// A page can notice a frozen node only by its silence. Proxies also close idle connections, and only a write
/// reveals that a client is gone.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// How long after a skipped event the client gets its number. A client that reconnects with an old number can
/// be behind the feed, although it has missed nothing.
const SKIP_DELAY: Duration = Duration::from_millis(250);

/// Every client repeats a failure each second, so the process logs only one in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Makes a browser reconnect after a second.
const RETRY: &str = "retry: 1000\n";

/// A proxy would buffer the events to compress them. The last header also keeps nginx from buffering.
pub(crate) const HEADERS: [(&str, &str); 3] = [
    ("content-type", "text/event-stream"),
    ("cache-control", "no-store, no-transform"),
    ("x-accel-buffering", "no"),
];

pub(crate) const LAST_EVENT_ID: &str = "last-event-id";

/// The number after which a client wants to follow a feed. It is an extractor for actix-web and axum.
///
/// The number comes from the header `Last-Event-ID`, which a browser sends when it reconnects. Without the
/// header, it comes from the query parameter `after`. An empty value counts as absent. If the number is
/// malformed, the request fails before the handler runs.
///
/// An id also names the history of its cluster. If that is another one, the extractor has a number that no
/// feed knows, so the client gets `behind`. Only the server of the node, or one with
/// [its routes](crate::Service::routes), can check this.
///
/// [`EventStream`] has an example.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastEventId(Option<u64>);

impl LastEventId {
    /// Returns the number for [`Service::follow`](crate::Service::follow).
    pub fn number(self) -> Option<u64> {
        self.0
    }

    pub(crate) fn read<'a>(
        mut values: impl Iterator<Item = &'a [u8]>,
        query: &'a str,
        history: Option<&FeedHistory>,
    ) -> Result<LastEventId, Error> {
        let header = values.next();
        let parameter = || query.split('&').find_map(|pair| pair.strip_prefix("after=")).map(str::as_bytes);
        let is_set = |text: &&[u8]| !text.is_empty();
        let text = header.filter(is_set).or_else(parameter).unwrap_or_default();
        match str::from_utf8(text).ok().filter(|_| values.all(|other| Some(other) == header)) {
            Some("") => Ok(LastEventId(None)),
            text => {
                text.and_then(|id| FeedHistory::number_of(history, id)).map(Some).map(LastEventId).ok_or_else(
                    || {
                        let message =
                            "the header Last-Event-ID or the parameter `after` is not the number of an event";
                        Error::new(ErrorKind::Invalid, message)
                    },
                )
            }
        }
    }
}

/// Returns the number for a result of [`FeedReader::last_id`].
pub(crate) fn number_of(history: &FeedHistory, id: &str) -> Result<u64, Error> {
    let malformed = || Error::new(ErrorKind::Invalid, format!("{id:.100?} is not the id of an event"));
    FeedHistory::number_of(Some(history), id).ok_or_else(malformed)
}

impl FromRequest for LastEventId {
    type Error = Error;
    type Future = Ready<Result<LastEventId, Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let values = request.headers().get_all(LAST_EVENT_ID).map(|value| value.as_bytes());
        ready(LastEventId::read(values, request.query_string(), request.app_data()))
    }
}

/// A response for actix-web and axum that sends a change feed as server-sent events.
///
/// | Type of the message | Data | The client |
/// |---|---|---|
/// | `message`, the default | An event as JSON. The `id` is its position | Handles it |
/// | `position` | The current number, at the start, after skipped events, and every 5 s | Notes it |
/// | `behind` | The number after which the stream continues | Has missed events, and reads the state again |
/// | `failure` | The reason, as a JSON string. The stream ends | Reconnects, as an `EventSource` does |
///
/// The status is always 200, because an `EventSource` never reconnects after another one.
///
/// After a mistake of the program, such as a wrong type of the events, `failure` has a fixed text. The node
/// logs the cause, at most once a minute.
///
/// ```
/// # type Chat = raft_service::Interface<u64, u64>;
/// # #[derive(serde::Serialize, serde::Deserialize)] struct Message { to: String, text: String }
/// use raft_service::{Caller, EventStream, FeedEvent, LastEventId, Service};
///
/// async fn inbox(raft: Service<Chat>, Caller(user): Caller<String>, after: LastEventId) -> EventStream {
///     let select = move |event: FeedEvent<Message>| (event.value.to == user).then_some(event.value.text);
///     EventStream::new(raft.follow(after.number()).await, select)
/// }
/// ```
pub struct EventStream(pub(crate) BoxStream<'static, Result<Bytes, Infallible>>);

impl EventStream {
    /// Sends the events of `reader`, which is the result of [`Service::follow`](crate::Service::follow).
    /// `select` returns what this client may see of an event. To send all events, pass
    /// `|event| Some(event.value)`.
    pub fn new<E, T>(
        reader: Result<FeedReader<E>, Error>,
        select: impl FnMut(FeedEvent<E>) -> Option<T> + Send + 'static,
    ) -> EventStream
    where
        E: Serialize + DeserializeOwned + 'static,
        T: Serialize,
    {
        let (first, state) = match reader {
            // This reader has an id from another history, and gets `behind` at once.
            Ok(reader) if reader.last_number() == u64::MAX && reader.last_id().contains('-') => {
                (RETRY.to_owned(), Some((reader, select)))
            }
            Ok(reader) => (RETRY.to_owned() + &numbered("position", &reader), Some((reader, select))),
            Err(error) => (RETRY.to_owned() + &failure(&error), None),
        };
        let later = stream::unfold(state, |state| async move {
            let (mut reader, mut select) = state?;
            Some(match next_message(&mut reader, &mut select).await {
                Ok(message) => (message, Some((reader, select))),
                Err(error) => (failure(&error), None),
            })
        });
        EventStream(Box::pin(stream::iter([first]).chain(later).map(|message| Ok(message.into()))))
    }
}

async fn next_message<E: Serialize + DeserializeOwned, T: Serialize>(
    reader: &mut FeedReader<E>,
    select: &mut impl FnMut(FeedEvent<E>) -> Option<T>,
) -> Result<String, Error> {
    let mut deadline = Instant::now() + KEEP_ALIVE;
    loop {
        let Ok(next) = timeout_at(deadline, reader.next()).await else {
            return Ok(numbered("position", reader));
        };
        let event = match next {
            Ok(event) => event,
            Err(FeedError::Behind) => return Ok(numbered("behind", reader)),
            Err(error) => return Err(error.into()),
        };
        let number = event.number;
        if let Some(value) = select(event) {
            let json = serde_json::to_string(&value).map_err(|error| ReadError::Rejected {
                reason: format!("cannot write event {number} as JSON: {error}"),
            })?;
            // A `RawValue` can have line breaks between its tokens, which would end the message.
            return Ok(format!("id: {}\ndata: {}\n\n", reader.last_id(), json.replace(['\r', '\n'], " ")));
        }
        deadline = deadline.min(Instant::now() + SKIP_DELAY);
    }
}

/// Scripts never see a message without data, and Firefox ignores its id.
fn numbered<E: Serialize + DeserializeOwned>(kind: &str, reader: &FeedReader<E>) -> String {
    format!("event: {kind}\nid: {}\ndata: {}\n\n", reader.last_id(), reader.last_number())
}

fn failure(error: &Error) -> String {
    let mut reason = error.message_for_client();
    // The client chooses only the number, so an invalid read is a mistake of the program.
    if error.is_misuse() {
        log_mistake(&error.to_string());
        reason = "the server cannot send the events; its log has the cause".to_owned();
    }
    format!("event: failure\ndata: {}\n\n", serde_json::Value::from(reason))
}

fn log_mistake(cause: &str) {
    static LOGGED: Mutex<Option<Instant>> = Mutex::new(None);
    let mut logged = LOGGED.lock();
    if logged.is_none_or(|time| time.elapsed() >= LOG_INTERVAL) {
        *logged = Some(Instant::now());
        // The cause can quote an event.
        let cause = format!("{cause:.500}");
        tracing::error!(
            ?cause,
            "an `EventStream` has failed; check `change_feed` and the types of the events"
        );
    }
}

impl Responder for EventStream {
    type Body = BoxBody;

    fn respond_to(self, _: &HttpRequest) -> HttpResponse {
        let mut response = HttpResponse::Ok();
        for header in HEADERS {
            response.insert_header(header);
        }
        response.streaming(self.0)
    }
}

impl fmt::Debug for EventStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EventStream")
    }
}
