//! Parses numbers with a unit, such as `100G` or `1.5T`.

/// Parses a number with an optional unit K, M, G, T or P, which stand for the powers of `base`. Only a number with a
/// unit may have a fraction.
pub fn parse(text: &str, base: u16) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let power = ["", "K", "M", "G", "T", "P"].iter().position(|known| known.eq_ignore_ascii_case(unit))?;
    let (whole, fraction) = number.split_once('.').filter(|_| power > 0).unwrap_or((number, "0"));
    if [whole, fraction].iter().any(|part| part.is_empty() || !part.bytes().all(|digit| digit.is_ascii_digit())) {
        return None;
    }
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(u128::from(base).pow(power as u32))?;
    (scaled / 10_u128.checked_pow(fraction.len().try_into().ok()?)?).try_into().ok()
}

/// Parses a number of bytes. The units are powers of 1024, and may be written as `G`, `Gi` or `GiB`.
pub fn bytes(text: &str) -> Option<u64> {
    let short = text.strip_suffix("iB").or_else(|| text.strip_suffix('i'));
    parse(short.filter(|rest| rest.ends_with(char::is_alphabetic)).unwrap_or(text), 1024)
}
