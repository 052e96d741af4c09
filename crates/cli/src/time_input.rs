//! Times, TTLs and numbers of days as people type them, and as `date`, systemd, Git and logs print them.
//!
//! Durations have one syntax, that of [`literal::parse_duration`]. A time is rewritten to RFC 3339 and then parsed as
//! such. It must have a zone, because the machine that restores a backup may not share the zone of the one that logged
//! the time. Abbreviations other than UTC and GMT are rejected, because many of them name several zones.

use std::fmt::Display;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use humantime::format_rfc3339_millis;
use quorate_interop::literal;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const DAY_SECONDS: u64 = 86_400;

const MONTHS: [&str; 12] = ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];
const WEEKDAYS: [&str; 7] = ["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"];

/// A number of seconds, or a positive duration. As in etcdctl, a number may be zero or negative.
pub fn seconds(text: &str) -> Result<i64, &'static str> {
    let seconds = text.parse().ok().or_else(|| literal::parse_ttl_seconds(text));
    seconds.ok_or("expected a number of seconds, or a positive duration such as 30s or 5m")
}

/// A number of days, or a duration of whole days.
pub(crate) fn days<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    let number = match literal::parse_duration(text).filter(|_| !text.starts_with('-')) {
        Some(duration) if duration.subsec_nanos() == 0 && duration.as_secs().is_multiple_of(DAY_SECONDS) => {
            (duration.as_secs() / DAY_SECONDS).to_string()
        }
        Some(_) => return Err("expected whole days, such as 30 or 30d".to_owned()),
        None => text.to_owned(),
    };
    number.parse().map_err(|error: T::Err| error.to_string())
}

/// A point to restore. Prints what a relative time stands for, because it differs at each run.
pub fn point(text: &str) -> Result<SystemTime, &'static str> {
    let point = time(text)?;
    if absolute(text).is_none() {
        eprintln!(
            "{} is {}; use that time wherever you need the same point, such as on other members",
            text.trim(),
            format_rfc3339_millis(point)
        );
    }
    Ok(point)
}

/// A time with a zone, or one such as `5m ago`.
pub fn time(text: &str) -> Result<SystemTime, &'static str> {
    relative(text, SystemTime::now()).or_else(|| absolute(text)).ok_or_else(|| {
        if has_zone_abbreviation(text) {
            "a zone's abbreviation is ambiguous, because many name several zones; replace it with its offset, such as \
             +0100, which `date +%z` prints"
        } else {
            "expected a time with a zone, such as 2026-03-01T14:30:00Z, \"2026-03-01 15:30 +0100\" or \
             \"2026-03-01 14:30:00 UTC\"; or \"5m ago\"; or @ and seconds since 1970"
        }
    })
}

/// Whether the text would be a time with `UTC` in place of a word such as `CET`.
fn has_zone_abbreviation(text: &str) -> bool {
    let is_abbreviation =
        |word: &&str| (3..=5).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_alphabetic());
    text.split(' ').filter(is_abbreviation).any(|word| absolute(&text.replace(word, "UTC")).is_some())
}

fn relative(text: &str, now: SystemTime) -> Option<SystemTime> {
    let age = text.trim().strip_suffix(" ago").filter(|age| !age.starts_with('-'))?;
    let since_epoch = now.duration_since(UNIX_EPOCH).ok()?.checked_sub(literal::parse_duration(age)?)?;
    // Times are printed in milliseconds, and the printed time must select the same point.
    Some(UNIX_EPOCH + Duration::from_millis(since_epoch.as_millis().try_into().ok()?))
}

fn absolute(text: &str) -> Option<SystemTime> {
    let text = text.trim().to_ascii_uppercase();
    if let Some(number) = text.strip_prefix('@') {
        let is_number = number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        // A time in milliseconds exceeds the longest duration, so it is rejected.
        let since_epoch = literal::parse_duration(&format!("{number}s")).filter(|_| is_number)?;
        return Some(UNIX_EPOCH + since_epoch);
    }
    let weekday = WEEKDAYS.iter().find(|weekday| text.starts_with(&format!("{weekday} ")));
    let text = with_numeric_date(&text).unwrap_or_else(|| text[weekday.map_or(0, |name| name.len() + 1)..].to_owned());
    let (date, rest) = text.split_at_checked("2026-03-01".len())?;
    let rest = rest.strip_prefix(['T', ' '])?.trim_start();
    let (clock, zone) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c))?);
    let (hour, after_hour) = clock.split_once(':')?;
    let seconds = if after_hour.contains(':') { "" } else { ":00" };
    let (hour, zone) = match (hour.parse::<u8>().ok()?, zone.trim_start().split_once(' ')) {
        (hour @ 1..=12, Some(("AM", zone))) => (hour % 12, zone),
        (hour @ 1..=12, Some(("PM", zone))) => (hour % 12 + 12, zone),
        (hour, _) => (hour, zone),
    };
    let date = date.replace('/', "-");
    let after_hour = after_hour.replace(',', ".");
    let text = format!("{date}T{hour:02}:{after_hour}{seconds}{}", offset(zone)?);
    let time = OffsetDateTime::parse(text.trim(), &Rfc3339).ok()?;
    (1970..9999).contains(&time.year()).then(|| time.into())
}

/// Rewrites a time that names its month, such as `SUN MAR 1 14:30:00 UTC 2026`, to start with `2026-03-01`.
fn with_numeric_date(text: &str) -> Option<String> {
    let mut words: Vec<&str> = text.split([' ', ',']).filter(|word| !word.is_empty()).collect();
    words.retain(|word| !WEEKDAYS.contains(word));
    let mut take = |is_match: &dyn Fn(&str) -> bool| {
        let index = words.iter().position(|word| is_match(word))?;
        Some(words.remove(index))
    };
    let is_number = |word: &str| word.bytes().all(|byte| byte.is_ascii_digit());
    let month = take(&|word| MONTHS.contains(&word))?;
    let year = take(&|word| word.len() == 4 && is_number(word))?;
    let day = take(&|word| word.len() <= 2 && is_number(word))?;
    let month = MONTHS.iter().position(|name| *name == month)? + 1;
    Some(format!("{year}-{month:02}-{day:0>2} {}", words.join(" ")))
}

/// Rewrites a zone to `Z` or `+01:00`.
fn offset(zone: &str) -> Option<String> {
    let offset = match zone.split_whitespace().collect::<Vec<_>>()[..] {
        ["Z" | "UTC" | "GMT"] => return Some("Z".to_owned()),
        [offset] => offset,
        [_, "AM" | "PM"] => return None,
        // Go prints the zone's name after its offset, or the offset again if it has none.
        [offset, name] if name.bytes().all(|byte| byte.is_ascii_uppercase()) || offset.starts_with(name) => offset,
        _ => return None,
    };
    let (hours, minutes) = offset.split_at_checked("+01".len())?;
    let minutes = if minutes.is_empty() { "00" } else { minutes.strip_prefix(':').unwrap_or(minutes) };
    hours.starts_with(['+', '-']).then(|| format!("{hours}:{minutes}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_time_give_the_same_point() {
        let expected = UNIX_EPOCH + Duration::from_secs(1_772_375_400);
        assert_eq!(format_rfc3339_millis(expected).to_string(), "2026-03-01T14:30:00.000Z");
        for text in [
            "2026-03-01t14:30:00z",
            "2026-03-01T14:30:00+0000",
            "2026-03-01T15:30:00,000+01:00",
            " 2026-03-01 14:30:00 UTC ",
            "2026-03-01 9:30-05",
            "2026/03/01 20:00 +0530",
            "2026-03-01 15:30:00.000 +0100 CET",
            "Sun Mar  1 14:30:00 UTC 2026",
            "Sun Mar  1 02:30:00 PM UTC 2026",
            "Mon Mar  2 12:30:00 AM +10 2026",
            "Sun Mar 1 15:30:00 2026 +0100",
            "Sun, 01 Mar 2026 14:30:00 GMT",
            "Sun 2026-03-01 14:30:00 UTC",
            "Sun 2026-03-01 17:30:00 +03",
            "@1772375400",
        ] {
            assert_eq!(absolute(text), Some(expected), "{text}");
        }
        let now = UNIX_EPOCH + Duration::from_secs(1_772_375_700) + Duration::from_micros(7);
        assert_eq!(["5m ago", "5 minutes ago"].map(|text| relative(text, now)), [Some(expected); 2]);
    }

    #[test]
    fn an_ambiguous_or_invalid_time_is_rejected() {
        for text in [
            "",
            "2026-03-01",
            "2026-03-01 14:30:00",
            "2026-03-01 14:30:00 CST",
            "2026-03-01 14:30:00 UTC+1",
            "2026-03-01 02:30:00 +0100 PM",
            "2026-03-01 14:30 PM UTC",
            "2026-02-30 14:30 UTC",
            "01/03/2026 14:30 UTC",
            "2026-03-0é 14:30 UTC",
            "@1772375400000",
            "@5m",
            "5m",
            "-5m ago",
            "200000d ago",
        ] {
            assert!(point(text).is_err(), "{text}");
        }
        for (text, is_ambiguous) in [
            ("Sun Mar  1 15:30:00 CET 2026", true),
            ("Sun 01 Mar 2026 09:30:00 AM EST", true),
            ("Sun 2026-03-01 15:30:00 CEST", true),
            ("Sun Mar  1 15:30:00 2026", false),
            ("Sun 2026-03-01 15:30:00", false),
        ] {
            assert_eq!(time(text).unwrap_err().contains("ambiguous"), is_ambiguous, "{text}");
        }
    }

    #[test]
    fn seconds_and_days_take_numbers_and_durations() {
        assert_eq!(
            ["90", "1m30s", "89.5s", "0", "-1s"].map(|text| seconds(text).ok()),
            [Some(90), Some(90), Some(90), Some(0), None]
        );
        assert_eq!(
            ["14", "14d", "2w", "36h", "-1d"].map(|text| days::<u32>(text).ok()),
            [Some(14), Some(14), Some(14), None, None]
        );
    }
}
