//! Times, TTLs and numbers of days as people type them, and as `date`, systemd, Git and logs print them.
//!
//! Durations have one syntax, that of [`literal::parse_duration`]. A time with a date must have a zone, because it often
//! comes from the log of another machine. Abbreviations other than UTC and GMT are rejected, because many of them name
//! several zones. Only `today`, `yesterday` and a time of day may be local, and not for a restore.

use std::fmt::Display;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::format::{Parsed, StrftimeItems};
use chrono::{DateTime, Datelike as _, Days, Local, TimeZone, Utc};
use humantime::format_rfc3339_millis;
use quorate_interop::literal;

const DAY_SECONDS: u64 = 86_400;

/// In `strftime`'s syntax, where `CLOCK` is any of [`CLOCKS`].
const DATE_FORMATS: [&str; 8] = [
    "%Y-%m-%dTCLOCK %#z",
    "%Y-%m-%d CLOCK %#z",
    "%Y/%m/%d CLOCK %#z",
    // systemd
    "%a %Y-%m-%d CLOCK %#z",
    // `date`, in the POSIX and the British locale
    "%a %b %d CLOCK %#z %Y",
    "%a %d %b CLOCK %#z %Y",
    // `date` in the American locale, `date -R` and HTTP
    "%a %d %b %Y CLOCK %#z",
    // Git
    "%a %b %d CLOCK %Y %#z",
];
const DAY_FORMATS: [&str; 2] = ["CLOCK", "CLOCK %#z"];
const CLOCKS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f %p", "%I:%M %p"];
/// With how many days ago each is.
const DAY_NAMES: [(&str, u64); 2] = [("TODAY", 0), ("YESTERDAY", 1)];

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

/// A point to restore. It needs a zone, because the members that restore it may each have another. Prints what a
/// relative time stands for, because it differs at each run.
pub fn point(text: &str) -> Result<SystemTime, &'static str> {
    if is_local(text) {
        return Err("a restore needs a time with a zone, such as \"09:00 UTC\" or \"yesterday 17:30 +0100\"");
    }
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

/// A time with a zone, or one such as `5m ago`, `today` or `09:00`. Prints what a local time stands for.
pub fn time(text: &str) -> Result<SystemTime, &'static str> {
    let Some(time) = parse(text) else {
        return Err(if is_local(text) {
            "the local clock skipped or repeated that time; add its offset, such as +0100"
        } else if has_zone_abbreviation(text) {
            "a zone's abbreviation is ambiguous, because many name several zones; replace it with its offset, such as \
             +0100, which `date +%z` prints"
        } else {
            "expected a time with a zone, such as 2026-03-01T14:30:00Z, \"2026-03-01 15:30 +0100\" or \
             \"2026-03-01 14:30:00 UTC\"; or \"5m ago\", today, 09:00 or \"yesterday 17:30\"; or @ and seconds since 1970"
        });
    };
    if is_local(text) {
        eprintln!("{} in this machine's time zone is {}", text.trim(), humantime::format_rfc3339_seconds(time));
    }
    Ok(time)
}

/// Whether text that is not a number was meant as a time, even if it is not a valid one.
pub(crate) fn resembles_time(text: &str) -> bool {
    text.trim_start_matches('-').contains([' ', ':', '@', '-'])
        || literal::parse_duration(text).is_some()
        || is_local(text)
}

fn parse(text: &str) -> Option<SystemTime> {
    relative(text, SystemTime::now()).or_else(|| absolute(text)).or_else(|| recent(text, Local::now()))
}

/// Whether the text would be a time with `UTC` in place of a word such as `CET`.
fn has_zone_abbreviation(text: &str) -> bool {
    text.split(' ').filter(|word| is_abbreviation(word)).any(|word| parse(&text.replace(word, "UTC")).is_some())
}

fn is_abbreviation(word: &str) -> bool {
    (3..=5).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_alphabetic())
}

fn relative(text: &str, now: SystemTime) -> Option<SystemTime> {
    let age = text.trim().strip_suffix(" ago").filter(|age| !age.starts_with('-'))?;
    let since_epoch = now.duration_since(UNIX_EPOCH).ok()?.checked_sub(literal::parse_duration(age)?)?;
    // Times are printed in milliseconds, and the printed time must select the same point.
    Some(UNIX_EPOCH + Duration::from_millis(since_epoch.as_millis().try_into().ok()?))
}

fn absolute(text: &str) -> Option<SystemTime> {
    if let Some(number) = text.trim().strip_prefix('@') {
        let is_number = number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        // A time in milliseconds exceeds the longest duration, so it is rejected.
        let since_epoch = literal::parse_duration(&format!("{number}s")).filter(|_| is_number)?;
        return Some(UNIX_EPOCH + since_epoch);
    }
    let time = fields(&normalize(text), &DATE_FORMATS)?.to_datetime().ok()?;
    (1970..9999).contains(&time.with_timezone(&Utc).year()).then(|| time.into())
}

/// A time of today or yesterday. Unless it has a zone, it is in that of `now`.
fn recent(text: &str, now: DateTime<impl TimeZone>) -> Option<SystemTime> {
    fn on_day(now: DateTime<impl TimeZone>, ago: Days, clock: &Parsed) -> Option<SystemTime> {
        let time = now.date_naive().checked_sub_days(ago)?.and_time(clock.to_naive_time().ok()?);
        time.and_local_timezone(now.timezone()).single().map(SystemTime::from)
    }
    let (ago, clock) = day_and_clock(text)?;
    match clock.offset() {
        Some(_) => on_day(now.with_timezone(&clock.to_fixed_offset().ok()?), ago, &clock),
        None => on_day(now, ago, &clock),
    }
}

fn is_local(text: &str) -> bool {
    day_and_clock(text).is_some_and(|(_, clock)| clock.offset().is_none())
}

/// A day's name alone stands for its beginning.
fn day_and_clock(text: &str) -> Option<(Days, Parsed)> {
    let text = normalize(text);
    let (ago, clock) = match DAY_NAMES.iter().find_map(|(name, ago)| Some((*ago, text.strip_prefix(name)?))) {
        Some((ago, zone)) if !zone.trim_start().starts_with(|c: char| c.is_ascii_digit()) => {
            (ago, format!("0:00{zone}"))
        }
        Some((ago, clock)) => (ago, clock.to_owned()),
        None => (0, text),
    };
    Some((Days::new(ago), fields(&clock, &DAY_FORMATS)?))
}

/// Reads the text in the first format that fits all of it.
fn fields(text: &str, formats: &[&str]) -> Option<Parsed> {
    formats.iter().flat_map(|format| CLOCKS.map(|clock| format.replace("CLOCK", clock))).find_map(|format| {
        let mut fields = Parsed::new();
        chrono::format::parse(&mut fields, text, StrftimeItems::new(&format)).ok().map(|()| fields)
    })
}

/// Removes the differences that a format cannot express.
fn normalize(text: &str) -> String {
    let text = text.to_ascii_uppercase().replace(", ", " ").replace(',', ".");
    let is_offset = |word: &str| word.starts_with(['+', '-']);
    let mut words: Vec<_> = text.split_whitespace().collect();
    // Go prints the zone's name after its offset, or the offset again if it has none.
    if matches!(words[..], [.., offset, name] if is_offset(offset) && (is_abbreviation(name) || offset.starts_with(name)))
    {
        words.pop();
    }
    // In `+10 2026`, chrono would take the century for the offset's minutes.
    let words = words.iter().map(|&word| [word, if is_offset(word) && word.len() == 3 { "00" } else { "" }].concat());
    words.collect::<Vec<_>>().join(" ").replace("UTC", "Z").replace("GMT", "Z")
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
            "2026-03-01 15:30:00 +0100 +01",
            "Sun  1 Mar 14:30:00 GMT 2026",
            "Sun 01 Mar 2026 02:30:00 PM UTC",
            "@1772375400",
        ] {
            assert_eq!(absolute(text), Some(expected), "{text}");
        }
        let now = UNIX_EPOCH + Duration::from_secs(1_772_375_700) + Duration::from_micros(7);
        assert_eq!(["5m ago", "5 minutes ago"].map(|text| relative(text, now)), [Some(expected); 2]);
    }

    #[test]
    fn a_day_or_a_time_of_day_is_local_unless_it_has_a_zone() {
        let now = DateTime::parse_from_rfc3339("2026-03-01T09:30:00+10:00").unwrap();
        for (text, expected) in [
            ("today", "2026-03-01T00:00:00+10:00"),
            ("Yesterday", "2026-02-28T00:00:00+10:00"),
            ("09:00", "2026-03-01T09:00:00+10:00"),
            ("today 9:00:05", "2026-03-01T09:00:05+10:00"),
            ("yesterday 5:30 pm", "2026-02-28T17:30:00+10:00"),
            ("09:00 UTC", "2026-02-28T09:00:00Z"),
            ("today UTC", "2026-02-28T00:00:00Z"),
            ("yesterday 17:30 +0100", "2026-02-28T17:30:00+01:00"),
        ] {
            assert_eq!(recent(text, now), absolute(expected), "{text}");
            assert!(resembles_time(text) && time(text).is_ok(), "{text}");
        }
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
            "2026-03-01 14:30 +1",
            "26-03-01 14:30 UTC",
            "Mon 2026-03-01 14:30:00 UTC",
            "25:00 UTC",
            "today 9",
            "09:00",
            "today",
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
            ("09:00 CET", true),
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
