//! Tells the sender of a link that its data still arrives, although its ping waits behind that data.

use std::{cell::Cell, rc::Rc, time::Duration};

use actix_web::{FromRequest, HttpRequest, dev::Payload, web};
use actix_ws::Session;
use futures_util::StreamExt;
use tokio::time::sleep;

const REPORT_EVERY: Duration = Duration::from_secs(1);

/// Whether bytes have arrived since the last report. A whole frame can take too long.
pub(super) struct Progress(Rc<Cell<bool>>);

impl Progress {
    pub(super) async fn watch(
        request: &HttpRequest,
        body: web::Payload,
    ) -> actix_web::Result<(Progress, web::Payload)> {
        let has_arrived = Rc::new(Cell::new(false));
        let progress = Progress(has_arrived.clone());
        let mut body: Payload =
            Payload::Stream { payload: Box::pin(body.inspect(move |_| has_arrived.set(true))) };
        Ok((progress, web::Payload::from_request(request, &mut body).await?))
    }

    /// Sends unsolicited pongs (RFC 6455 §5.5.3). Their text distinguishes them from the answer to a ping.
    pub(super) async fn report(self, mut session: Session) {
        loop {
            sleep(REPORT_EVERY).await;
            if self.0.take() && session.pong(b"receiving").await.is_err() {
                return;
            }
        }
    }
}
