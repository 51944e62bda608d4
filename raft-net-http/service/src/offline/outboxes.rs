//! Finds each `Outbox` in a state by its fields. The copy of an old type for a conversion may not list it.

use raft_actor::{
    Encoding,
    internal::offline::{Token, Tokens},
};
use serde::Serialize;

/// Returns how many events wait in all outboxes. A state that serde can't encode has none.
pub(crate) fn count_waiting(state: &impl Serialize) -> usize {
    Encoding::encode_row_value(state).map_or(0, |bytes| count_in(Tokens(&bytes)))
}

fn count_in(mut tokens: Tokens<'_>) -> usize {
    let mut count = 0;
    while let Ok(token) = tokens.next() {
        count += if token == Token::Map(2) { waiting_in(tokens).unwrap_or(0) } else { 0 };
    }
    count
}

/// Returns `None` unless these are the fields of an `Outbox`.
fn waiting_in(mut tokens: Tokens<'_>) -> Option<usize> {
    let mut feed = field(&mut tokens, "feed")?;
    let Token::U64(delivered) = field(&mut tokens, "delivered")?.next().ok()? else { return None };
    feed.next().ok()?;
    field(&mut feed, "capacity").and(field(&mut feed, "dropped"))?;
    let mut events = field(&mut feed, "events")?;
    let Token::Array(count) = events.next().ok()? else { return None };
    let numbers = (0..count).filter_map(|_| {
        let mut event = Tokens(events.value().ok()?);
        event.next().and(event.next()).ok()
    });
    Some(numbers.filter(|number| matches!(number, Token::U64(number) if *number > delivered)).count())
}

fn field<'a>(tokens: &mut Tokens<'a>, name: &str) -> Option<Tokens<'a>> {
    tokens.next().ok().filter(|key| *key == Token::Str(name))?;
    tokens.value().ok().map(Tokens)
}
