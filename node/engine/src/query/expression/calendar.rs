//! UTC date formatting and parsing for `timefmt` and `parsetime`.

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

const DAY_SECONDS: i64 = 86_400;

/// A UTC date and time with one-second resolution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UtcTime {
    /// Seconds since 1970.
    pub(super) seconds: i64,
    pub(super) year: i64,
    /// Month, from 1 to 12.
    pub(super) month: i64,
    /// Day of the month, from 1 to 31.
    pub(super) day: i64,
}

impl UtcTime {
    /// Converts a Unix timestamp. `None` if it is NaN or more than about 30,000 years away.
    pub(crate) fn at(seconds: f64) -> Option<Self> {
        if seconds.is_nan() || seconds.abs() > 1e12 {
            return None;
        }
        let seconds = seconds as i64;
        let (year, month, day) = date(seconds.div_euclid(DAY_SECONDS));
        Some(Self { seconds, year, month, day })
    }

    /// Rounds down to a multiple of `span` seconds.
    pub(super) fn round(self, span: i64) -> i64 {
        self.seconds - self.seconds.rem_euclid(span)
    }

    /// Returns the Unix time of the start of the month.
    pub(super) fn month_begin(self) -> i64 {
        days(self.year, self.month, 1) * DAY_SECONDS
    }

    /// Returns the day of the week, with Sunday as 0.
    pub(super) fn weekday(self) -> i64 {
        // 1970 began on a Thursday.
        (self.seconds.div_euclid(DAY_SECONDS) + 4).rem_euclid(7)
    }

    /// Returns the zero-based day of the year.
    pub(super) fn yearday(self) -> i64 {
        days(self.year, self.month, self.day) - days(self.year, 1, 1)
    }

    fn hour(self) -> i64 {
        self.seconds.rem_euclid(DAY_SECONDS) / 3600
    }

    fn minute(self) -> i64 {
        self.seconds.rem_euclid(3600) / 60
    }

    /// Returns the ISO 8601 year and week number.
    fn week(self) -> (i64, i64) {
        // A week belongs to the year of its Thursday.
        let thursday = self.seconds.div_euclid(DAY_SECONDS) - (self.weekday() + 6) % 7 + 3;
        let (year, ..) = date(thursday);
        (year, (thursday - days(year, 1, 1)) / 7 + 1)
    }
}

/// Returns the days from 1970 to a Gregorian date. Excess days roll into later months.
fn days(year: i64, month: i64, day: i64) -> i64 {
    // Count years from March, so that the leap day comes last.
    let (year, month) = if month <= 2 { (year - 1, month + 9) } else { (year, month - 3) };
    let (era, of_era) = (year.div_euclid(400), year.rem_euclid(400));
    let of_year = (153 * month + 2) / 5 + day - 1;
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468
}

/// Converts days since 1970 to a date.
fn date(day: i64) -> (i64, i64, i64) {
    // 400 years have 146,097 days, so this estimate is at most two years too low.
    let mut year = 1969 + (400 * day).div_euclid(146_097);
    while days(year + 1, 1, 1) <= day {
        year += 1;
    }
    let month = (1..=12).rev().find(|&month| days(year, month, 1) <= day).unwrap_or(1);
    (year, month, day - days(year, month, 1) + 1)
}

/// Formats like `strftime`; `None` for an unknown specifier.
pub(crate) fn format(time: UtcTime, pattern: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    let mut bytes = pattern.iter();
    while let Some(&byte) = bytes.next() {
        if byte == b'%' {
            text.extend(field(time, *bytes.next()?)?.bytes());
        } else {
            text.push(byte);
        }
    }
    Some(text)
}

fn field(time: UtcTime, sign: u8) -> Option<String> {
    let UtcTime { seconds, year, month, day } = time;
    let (hour, minute, second) = (time.hour(), time.minute(), seconds.rem_euclid(60));
    let month_name = MONTHS[(month - 1) as usize];
    let weekday = time.weekday();
    let weekday_name = WEEKDAYS[weekday as usize];
    let half = if hour < 12 { "AM" } else { "PM" };
    let twelve = (hour + 11) % 12 + 1;
    let all = |pattern: &str| String::from_utf8(format(time, pattern.as_bytes())?).ok();
    Some(match sign {
        b'a' => weekday_name[..3].to_owned(),
        b'A' => weekday_name.to_owned(),
        b'b' | b'h' => month_name[..3].to_owned(),
        b'B' => month_name.to_owned(),
        b'c' => all("%a %b %e %H:%M:%S %Y")?,
        b'C' => format!("{:02}", year.div_euclid(100)),
        b'd' => format!("{day:02}"),
        b'D' | b'x' => all("%m/%d/%y")?,
        b'e' => format!("{day:2}"),
        b'F' => all("%Y-%m-%d")?,
        b'g' => format!("{:02}", time.week().0.rem_euclid(100)),
        b'G' => time.week().0.to_string(),
        b'H' => format!("{hour:02}"),
        b'I' => format!("{twelve:02}"),
        b'j' => format!("{:03}", time.yearday() + 1),
        b'k' => format!("{hour:2}"),
        b'l' => format!("{twelve:2}"),
        b'm' => format!("{month:02}"),
        b'M' => format!("{minute:02}"),
        b'n' => "\n".to_owned(),
        b'p' => half.to_owned(),
        b'P' => half.to_lowercase(),
        b'r' => all("%I:%M:%S %p")?,
        b'R' => all("%H:%M")?,
        b's' => seconds.to_string(),
        b'S' => format!("{second:02}"),
        b't' => "\t".to_owned(),
        b'T' | b'X' => all("%H:%M:%S")?,
        b'u' => ((weekday + 6) % 7 + 1).to_string(),
        b'U' => format!("{:02}", (time.yearday() + 7 - weekday) / 7),
        b'V' => format!("{:02}", time.week().1),
        b'w' => weekday.to_string(),
        b'W' => format!("{:02}", (time.yearday() + 7 - (weekday + 6) % 7) / 7),
        b'y' => format!("{:02}", year.rem_euclid(100)),
        b'Y' => year.to_string(),
        b'z' => "+0000".to_owned(),
        b'Z' => "UTC".to_owned(),
        b'%' => "%".to_owned(),
        _ => return None,
    })
}

/// The date and time fields parsed so far.
#[derive(Default)]
struct ParsedTime {
    seconds: Option<i64>,
    year: Option<i64>,
    month: Option<i64>,
    day: Option<i64>,
    yearday: Option<i64>,
    hour: i64,
    afternoon: bool,
    minute: i64,
    second: i64,
    /// UTC offset in seconds.
    ahead: i64,
}

/// Parses a Unix timestamp like `strptime`, ignoring trailing text. `None` on a mismatch.
pub(super) fn parse(text: &[u8], pattern: &[u8]) -> Option<i64> {
    let mut reading = ParsedTime::default();
    read(&mut &text[..], pattern, &mut reading)?;
    if let Some(seconds) = reading.seconds {
        return Some(seconds);
    }
    // With no date, C and RediSearch default to the day before 1900-01-01.
    let dated = reading.year.is_some() || reading.month.is_some();
    let day = reading.day.unwrap_or(i64::from(dated));
    let (year, month) = (reading.year.unwrap_or(1900), reading.month.unwrap_or(1));
    let day = match reading.yearday {
        Some(yearday) => days(year, 1, yearday),
        None => days(year, month, day),
    };
    let hour = reading.hour + if reading.afternoon { 12 } else { 0 };
    Some(day * DAY_SECONDS + hour * 3600 + reading.minute * 60 + reading.second - reading.ahead)
}

fn read(text: &mut &[u8], pattern: &[u8], reading: &mut ParsedTime) -> Option<()> {
    let mut signs = pattern.iter();
    while let Some(&sign) = signs.next() {
        if sign.is_ascii_whitespace() {
            *text = text.trim_ascii_start();
        } else if sign == b'%' {
            read_field(text, *signs.next()?, reading)?;
        } else {
            *text = text.strip_prefix(&[sign])?;
        }
    }
    Some(())
}

fn read_field(text: &mut &[u8], sign: u8, reading: &mut ParsedTime) -> Option<()> {
    let mut number = |digits, range: std::ops::RangeInclusive<i64>| {
        let number = read_number(text, digits)?;
        range.contains(&number).then_some(number)
    };
    match sign {
        b'Y' => reading.year = Some(number(4, 0..=9999)?),
        b'y' => {
            let year = number(2, 0..=99)?;
            reading.year = Some(if year < 69 { 2000 + year } else { 1900 + year });
        }
        b'm' => reading.month = Some(number(2, 1..=12)?),
        b'd' | b'e' => reading.day = Some(number(2, 1..=31)?),
        b'j' => reading.yearday = Some(number(3, 1..=366)?),
        b'H' | b'k' => reading.hour = number(2, 0..=23)?,
        b'I' | b'l' => reading.hour = number(2, 1..=12)? % 12,
        b'M' => reading.minute = number(2, 0..=59)?,
        b'S' => reading.second = number(2, 0..=60)?,
        b's' => reading.seconds = Some(number(12, 0..=i64::MAX)?),
        b'p' | b'P' => reading.afternoon = read_name(text, &["am", "pm"])? == 1,
        b'b' | b'B' | b'h' => reading.month = Some(read_name(text, &MONTHS)? + 1),
        // The weekday is implied by the date.
        b'a' | b'A' => drop(read_name(text, &WEEKDAYS)?),
        b'z' => reading.ahead = read_zone(text)?,
        b'Z' => {
            let letters = text.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
            *text = &text[letters..];
        }
        b'F' => read(text, b"%Y-%m-%d", reading)?,
        b'D' | b'x' => read(text, b"%m/%d/%y", reading)?,
        b'T' | b'X' => read(text, b"%H:%M:%S", reading)?,
        b'R' => read(text, b"%H:%M", reading)?,
        b'r' => read(text, b"%I:%M:%S %p", reading)?,
        b'c' => read(text, b"%a %b %e %H:%M:%S %Y", reading)?,
        b'n' | b't' => *text = text.trim_ascii_start(),
        b'%' => *text = text.strip_prefix(b"%")?,
        _ => return None,
    }
    Some(())
}

/// Parses an integer of up to `digits` digits, skipping leading whitespace.
fn read_number(text: &mut &[u8], digits: usize) -> Option<i64> {
    *text = text.trim_ascii_start();
    let len = text.iter().take(digits).take_while(|byte| byte.is_ascii_digit()).count();
    let (number, rest) = text.split_at(len);
    *text = rest;
    std::str::from_utf8(number).ok()?.parse().ok()
}

/// Parses one of `names` or its three-letter abbreviation, and returns its index.
fn read_name(text: &mut &[u8], names: &[&str]) -> Option<i64> {
    let begins = |name: &str| {
        let len = name.len();
        text.get(..len)
            .is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
            .then_some(len)
    };
    let short = |name: &&str| begins(name).or_else(|| begins(name.get(..3)?));
    let (at, len) = names.iter().enumerate().find_map(|(at, name)| Some((at, short(name)?)))?;
    *text = &text[len..];
    i64::try_from(at).ok()
}

/// Parses a UTC offset (`+0130`, `-01:30` or `Z`) into seconds.
fn read_zone(text: &mut &[u8]) -> Option<i64> {
    let (sign, rest) = text.split_first()?;
    *text = rest;
    let sign = match sign {
        b'Z' => return Some(0),
        b'+' => 1,
        b'-' => -1,
        _ => return None,
    };
    let hours = read_number(text, 2)?;
    *text = text.strip_prefix(b":").unwrap_or(text);
    let minutes =
        if text.first().is_some_and(u8::is_ascii_digit) { read_number(text, 2)? } else { 0 };
    Some(sign * (hours * 3600 + minutes * 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn print(seconds: f64, pattern: &str) -> String {
        String::from_utf8(format(UtcTime::at(seconds).unwrap(), pattern.as_bytes()).unwrap())
            .unwrap()
    }

    #[test]
    fn days_and_dates_round_trip() {
        for day in (-4_000_000..4_000_000).step_by(97) {
            let (year, month, of_month) = date(day);
            assert_eq!(days(year, month, of_month), day);
            assert!((1..=31).contains(&of_month), "{day}");
        }
        assert_eq!(
            (date(0), date(-1), date(19_782)),
            ((1970, 1, 1), (1969, 12, 31), (2024, 2, 29))
        );
    }

    #[test]
    fn times_are_printed_as_c_does() {
        let rows = [
            (0.0, "%FT%TZ", "1970-01-01T00:00:00Z"),
            (1_709_210_096.9, "%a %A %b %B %d %e %j", "Thu Thursday Feb February 29 29 060"),
            (1_709_210_096.0, "%H %I %M %S %p %y %Y %s", "12 12 34 56 PM 24 2024 1709210096"),
            (1_709_210_096.0, "%c|%D|%r", "Thu Feb 29 12:34:56 2024|02/29/24|12:34:56 PM"),
            (1_704_067_200.0, "%u %w %U %W %V %G", "1 1 00 01 01 2024"),
            (1_672_531_200.0, "%u %w %U %W %V %G", "7 0 01 00 52 2022"),
            (-1.0, "%F %T 100%%", "1969-12-31 23:59:59 100%"),
        ];
        for (seconds, pattern, wanted) in rows {
            assert_eq!(print(seconds, pattern), wanted);
        }
        assert_eq!(format(UtcTime::at(0.0).unwrap(), b"%Q"), None);
    }

    #[test]
    fn formatted_times_round_trip() {
        for pattern in ["%FT%TZ", "%s", "%c", "%d %B %y %I:%M:%S %p", "%Y %j %H%M%S", "%D %r %z"] {
            for seconds in [0, 1_709_210_096, 951_782_399, 1_999_999_999] {
                let text = print(seconds as f64, pattern);
                assert_eq!(parse(text.as_bytes(), pattern.as_bytes()), Some(seconds), "{text}");
            }
        }
        let rows = [
            ("2024-02", "%Y-%m", Some(1_706_745_600)),
            ("2024-02-29 12:00 +01:30", "%F %R %z", Some(1_709_202_600)),
            ("2024-13", "%Y-%m", None),
            ("x", "%Y", None),
            ("", "", Some(-2_209_075_200)),
        ];
        for (text, pattern, wanted) in rows {
            assert_eq!(parse(text.as_bytes(), pattern.as_bytes()), wanted, "{text}");
        }
    }
}
