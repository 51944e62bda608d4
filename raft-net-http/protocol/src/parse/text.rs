//! Decodes text files as editors and shells write them.

/// Decodes UTF-8 or UTF-16, without byte order marks, and with `\n` as the line break. Invalid bytes, as in a
/// Latin-1 comment, become U+FFFD.
pub fn decode_text(bytes: &[u8]) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks::<2>().0.iter().copied().map(unit).collect();
        String::from_utf16_lossy(&units)
    };
    let text: String = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    // Joined files have marks in the middle. `>>` in PowerShell appends UTF-16 to a file of any encoding.
    text.replace(['\u{feff}', '\0'], "").replace("\r\n", "\n").replace('\r', "\n")
}
