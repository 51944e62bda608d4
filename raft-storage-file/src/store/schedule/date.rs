//! The date of a key. Its row has it as text, so that operators can read it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use time::{UtcDateTime, format_description::well_known::Rfc3339};

/// The end of the year 9999.
const LAST: u64 = 253_402_300_799_999;

/// Unix time in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) struct Date(pub(in crate::store) u64);

pub(in crate::store) fn millis_of(time: SystemTime) -> u64 {
    Date::not_before(time).0
}

impl Date {
    pub(super) fn not_before(time: SystemTime) -> Date {
        Date::of_nanos(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos())
    }

    fn of_nanos(nanos: u128) -> Date {
        Date(nanos.div_ceil(1_000_000).min(LAST.into()) as u64)
    }
}

impl From<Date> for SystemTime {
    fn from(date: Date) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(date.0)
    }
}

impl Serialize for Date {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let utc = UtcDateTime::from_unix_timestamp((self.0 / 1000) as i64).map_err(ser::Error::custom)?;
        let (day, (hour, minute, second), millis) = (utc.date(), utc.as_hms(), self.0 % 1000);
        serializer.collect_str(&format_args!("{day}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z"))
    }
}

impl<'de> Deserialize<'de> for Date {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Date, D::Error> {
        let utc =
            UtcDateTime::parse(&String::deserialize(deserializer)?, &Rfc3339).map_err(de::Error::custom)?;
        Ok(Date::of_nanos(utc.unix_timestamp_nanos().try_into().unwrap_or(0)))
    }
}
