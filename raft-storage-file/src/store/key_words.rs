//! Keys as an operator types them: one word for each part, also for the parts of an inner tuple.

use base64::{Engine, prelude::BASE64_STANDARD};
use raft_actor::{Encoding, internal::offline::Tokens};

use super::key::{Encode, Shape};

impl Shape {
    fn parts(&self) -> Vec<&Shape> {
        match self {
            Shape::Tuple(parts) => parts.iter().flat_map(Shape::parts).collect(),
            part => vec![part],
        }
    }

    pub(super) fn part_names(&self) -> Vec<String> {
        let name = |part: &Shape| match part {
            Shape::Text => "text".to_owned(),
            Shape::Bytes => "base64".to_owned(),
            integer => integer.name(),
        };
        self.parts().into_iter().map(name).collect()
    }

    /// Returns the stored form of the first parts. The type decides, so `7` can be a number or a text.
    pub(super) fn parse_prefix(&self, words: &[String]) -> Result<Vec<u8>, String> {
        let (parts, mut stored) = (self.parts(), Vec::new());
        if words.len() > parts.len() {
            return Err(self.wrong_count(words));
        }
        for (position, (part, word)) in parts.into_iter().zip(words).enumerate() {
            part.parse_part(word, &mut stored).ok_or_else(|| {
                let expected: &str = &self.part_names()[position];
                format!("part {} of the key must be {expected}, but is {word:.80?}", position + 1)
            })?;
        }
        Ok(stored)
    }

    /// Returns a whole key, as in an export.
    pub(super) fn parse_key(&self, words: &[String]) -> Result<Vec<u8>, String> {
        let (stored, mut key) = (self.parse_prefix(words)?, Vec::new());
        self.export(&mut &*stored, &mut key).map(|()| key).ok_or_else(|| self.wrong_count(words))
    }

    fn parse_part(&self, word: &str, stored: &mut Vec<u8>) -> Option<()> {
        match self {
            Shape::Text => word.append_to(stored),
            Shape::Bytes => BASE64_STANDARD.decode(word).ok()?.append_to(stored),
            _ => {
                let number = match word.parse::<u128>() {
                    Ok(number) => Encoding::encode_row_value(&number),
                    Err(_) => Encoding::encode_row_value(&word.parse::<i128>().ok()?),
                };
                self.import(&mut Tokens(&number.ok()?), stored)?;
            }
        }
        Some(())
    }

    fn wrong_count(&self, words: &[String]) -> String {
        let names: Vec<String> = self.part_names();
        format!(
            "the number of parts in the key is {} ({}), not {}",
            names.len(),
            names.join(", "),
            words.len()
        )
    }
}
