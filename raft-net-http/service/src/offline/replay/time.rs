//! Reads the value of `--until-time`.

use time::{
    OffsetDateTime,
    format_description::{self, OwnedFormatItem},
    parsing::Parsed,
};

const DATE_AND_TIME: &str = "[year][optional [-]][month][optional [-]][day][first [T][ ]][hour][optional [:]]\
                             [minute][optional [:]][second][optional [[first [.][,]][subsecond]]]\
                             [optional [ ]]";

const ZONE: &str = "[first [Z][UTC][[offset_hour sign:mandatory][optional [[optional [:]][offset_minute]]]]]";

/// Returns milliseconds since 1970. Without a zone, a time would depend on the machine, and the names of
/// zones are ambiguous.
pub(super) fn parse_time(text: &str) -> Result<u64, String> {
    let item =
        |text: &str| -> OwnedFormatItem { format_description::parse_owned::<2>(text).expect("it is valid") };
    let (text, utc) = (text.trim().to_ascii_uppercase(), Parsed::new().with_offset_hour(0));
    let mut parsed: Parsed = utc.expect("0 is an offset");
    let problem: &str = match parsed.parse_item(text.as_bytes(), &item(DATE_AND_TIME)) {
        Err(_) => "this is no date with hours, minutes and seconds",
        Ok([]) => "the time has no zone",
        Ok(zone) if parsed.parse_item(zone, &item(ZONE)) != Ok(&[]) => "the zone is neither UTC nor a number",
        Ok(_) => match OffsetDateTime::try_from(parsed)
            .map(|it| u64::try_from(it.unix_timestamp_nanos() / 1_000_000))
        {
            Ok(Ok(time_ms)) => return Ok(time_ms),
            _ => "the date does not exist, or is before 1970",
        },
    };
    Err(format!(
        "{problem}; write it with its offset from UTC, such as 2027-01-04T15:30:00+01:00 or \
         2027-01-04T14:30:00Z"
    ))
}

#[cfg(test)]
mod tests {
    use raft_actor::internal::backups::shown_time;

    use super::*;

    #[test]
    fn the_spellings_of_common_tools_give_one_time() {
        for text in [
            "2027-01-04T15:30:00+01:00",
            "2027-01-04t14:30:00.000z",
            "2027-01-04T15:30:00,000000000+01:00",
            "2027-01-04 15:30:00.000001+01",
            "2027-01-04T20:00:00+0530",
            "2027-01-04 14:00:00 -0030",
            " 2027-01-04 14:30:00 UTC\n",
            "20270104T143000Z",
        ] {
            assert_eq!(parse_time(text).map(shown_time).as_deref(), Ok("2027-01-04T14:30:00.000Z"), "{text}");
        }
    }

    #[test]
    fn a_refusal_begins_with_its_reason() {
        for (text, reason) in [
            ("2027-01-04T14:30:00", "the time has no zone"),
            ("2027-01-04 14:30:00 CET", "the zone is"),
            ("2027-01-04 14:30:00 UTC+1", "the zone is"),
            ("2027-01-04T14:30+01:00", "this is no date"),
            ("1799073000", "this is no date"),
            ("2027-02-30T00:00:00Z", "the date does not exist"),
            ("1960-01-01T00:00:00Z", "the date does not exist"),
        ] {
            assert!(parse_time(text).unwrap_err().starts_with(reason), "{text}");
        }
    }
}
