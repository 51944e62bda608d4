//! Finds the tables that have rows, but are not in `Store::TABLES`, for example after a rollback.

use raft_actor::Encoding;

use super::{
    capacities::CAPACITIES_KEY,
    error::StoreError,
    key::{Encode, after, row_key},
    queue::Head,
    transaction::View,
};

/// Returns the name of each, with the number of events that wait in it.
pub(super) fn find(view: &View<'_>) -> Result<Vec<(String, u64)>, StoreError> {
    let (mut found, mut next) = (Vec::new(), Vec::new());
    while let Some((key, value)) = view.raw_scan(&next, None)?.next().transpose()?
        && let Some(name) = String::take_from(&mut &*key).filter(|_| key != CAPACITIES_KEY)
    {
        let head_key = row_key(&name, &());
        if view.schema.named(&name).is_none() {
            let head = Encoding::decode_row_value::<Head>(&value).ok().filter(|_| key == head_key);
            found.push((name, head.map_or(0, |head| head.pending)));
        }
        next = after(head_key);
    }
    Ok(found)
}

/// A database that can't be read has an alarm of its own.
pub(super) fn notice(view: &View<'_>) -> Option<String> {
    let (names, waiting): (Vec<_>, Vec<_>) = find(view).ok()?.into_iter().unzip();
    (!names.is_empty()).then(|| {
        format!(
            "`Store::TABLES` lacks {names:?}, so nothing reads or erases their rows, and {} events in them \
             wait for a delivery. List each again in the next release.",
            waiting.iter().sum::<u64>()
        )
    })
}
