//! The characters that a key may contain, but that the library `s3s` refuses to send.

/// Returns whether a character is one of the control characters that XML 1.0 and `s3s` do not allow.
pub(crate) fn is_forbidden(character: char) -> bool {
    character < ' ' && !matches!(character, '\t' | '\n' | '\r')
}

/// Spells out the forbidden characters of a text, as in `\u{1}`, so that the message of an error can quote it.
pub(crate) fn printable(text: &str) -> String {
    let mut printable = String::with_capacity(text.len());
    for character in text.chars() {
        match is_forbidden(character) {
            true => printable.extend(character.escape_unicode()),
            false => printable.push(character),
        }
    }
    printable
}
