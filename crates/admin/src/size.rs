//! Sizes as administrators write them.

/// Parses a number of bytes with a decimal or binary unit, with or without the `B`, in any case.
///
/// ```
/// assert_eq!(quorate_admin::parse_size("2GiB"), Ok(2 << 30));
/// ```
///
/// # Errors
/// The text is not a size, or the size does not fit in 64 bits.
pub fn parse_size(text: &str) -> Result<u64, &'static str> {
    const INVALID: &str = "expected a size such as 2GiB, 500MB or 1048576";
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit_bytes: u128 = match unit.trim_suffix('b').trim_start() {
        "" => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "ki" => 1 << 10,
        "mi" => 1 << 20,
        "gi" => 1 << 30,
        "ti" => 1 << 40,
        _ => return Err(INVALID),
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if unit_bytes == 1 && !fraction.is_empty() {
        return Err(INVALID);
    }
    let digits: u64 = format!("{whole}{fraction}").parse().map_err(|_| INVALID)?;
    let scale = u32::try_from(fraction.len()).ok().and_then(|places| 10u128.checked_pow(places)).ok_or(INVALID)?;
    let bytes = (u128::from(digits) * unit_bytes).div_ceil(scale);
    u64::try_from(bytes).map_err(|_| "the size is too large")
}
