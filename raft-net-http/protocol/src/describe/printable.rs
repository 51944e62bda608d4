//! Makes text from another machine safe for a terminal.

/// Escapes the characters that a terminal would obey instead of showing them: control characters, line
/// breaks, and changes of the writing direction. The escapes are those of JSON, so a line of JSON keeps its
/// value.
pub fn printable(text: &str) -> String {
    let mut escaped: String = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            '\0'..='\x1f' | '\x7f'..='\u{9f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            _ => escaped.push(character),
        }
    }
    escaped
}
