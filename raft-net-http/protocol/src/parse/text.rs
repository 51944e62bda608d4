//! Decodes text as editors and shells write it.

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Decodes a file in UTF-8, or in UTF-16 with a byte order mark. The text has no marks, and `\n` as the line
/// break. Invalid bytes, as in a Latin-1 comment, become U+FFFD.
///
/// # Errors
///
/// The text contains NUL.
pub fn decode_text(bytes: &[u8]) -> Result<String, &'static str> {
    let text: String = decode_unchecked(bytes);
    refuse_nul(&text)?;
    Ok(text)
}

/// The caller must pass each line to [`refuse_nul`].
pub(crate) fn decode_unchecked(bytes: &[u8]) -> String {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    // Joined files have marks in the middle.
    text.replace(BYTE_ORDER_MARK, "").replace("\r\n", "\n").replace('\r', "\n")
}

/// NUL comes from UTF-16 without a mark, such as what `>>` in PowerShell appends to a file in UTF-8.
pub(crate) fn refuse_nul(text: &str) -> Result<(), &'static str> {
    if text.contains('\0') { Err("it contains a NUL character; save this file as UTF-8") } else { Ok(()) }
}

/// Removes the byte order mark of a value that was copied from a file, as by `$(cat FILE)`.
pub fn without_mark(text: &str) -> &str {
    text.trim_start_matches(BYTE_ORDER_MARK)
}
