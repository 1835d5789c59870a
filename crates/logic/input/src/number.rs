//! Whole numbers: `10000`, `10_000` or `10,000`.

use crate::Problem;

/// Reads a whole number that is not negative.
///
/// # Errors
/// The text is no such number, or `N` cannot hold it.
pub fn parse<N: TryFrom<u64>>(text: &str) -> Result<N, Problem> {
    const TOO_LARGE: Problem = "is too large";
    let digits = digits(text).ok_or("must be a whole number, such as 100")?;
    digits.parse::<u64>().map_err(|_| TOO_LARGE)?.try_into().map_err(|_| TOO_LARGE)
}

/// Whether the text has the form of a whole number.
pub(crate) fn is_whole(text: &str) -> bool {
    digits(text).is_some()
}

fn digits(text: &str) -> Option<String> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    // In many countries, a comma begins a fraction. Only groups of three digits exclude that.
    let mut groups = text.split(',');
    let first = groups.next()?;
    let is_grouped =
        (1..=3).contains(&first.len()) && !first.starts_with('0') && groups.all(|group| group.len() == 3);
    let digits = text.replace([',', '_'], "");
    let is_number = text.starts_with(|letter: char| letter.is_ascii_digit())
        && digits.bytes().all(|byte| byte.is_ascii_digit())
        && (is_grouped || !text.contains(','));
    is_number.then_some(digits)
}

/// Splits a text behind the number at its beginning, which may have a fraction. Removes the spaces around both parts.
///
/// # Errors
/// A comma follows the first digits.
pub(crate) fn split(text: &str) -> Result<(String, &str), Problem> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    let end = text.find(|letter: char| !letter.is_ascii_digit() && !matches!(letter, '.' | '_'));
    let (number, rest) = text.split_at(end.unwrap_or(text.len()));
    if !number.is_empty() && rest.starts_with(',') {
        return Err("has a comma, which may begin a fraction or a group of digits; write 1.5 or 1500");
    }
    Ok((number.replace('_', ""), rest.trim_start()))
}
