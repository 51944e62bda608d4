//! Keys as an operator types them: one word for each part, also for the parts of an inner tuple.

use std::collections::VecDeque;

use base64::{Engine, prelude::BASE64_STANDARD};
use raft_actor::{Encoding, internal::offline::Tokens};
use uuid::Uuid;

use super::key::{Encode, Shape};

impl Shape {
    fn parts(&self) -> Vec<&Shape> {
        match self {
            Shape::Tuple(parts) => parts.iter().flat_map(Shape::parts).collect(),
            part => vec![part],
        }
    }

    pub(super) fn part_names(&self) -> Vec<String> {
        self.parts().into_iter().map(Shape::word_name).collect()
    }

    /// Returns the default names of the columns in SQL. An inner tuple is one column.
    pub(super) fn column_names(&self) -> Vec<String> {
        match self {
            Shape::Tuple(parts) => (0..parts.len()).map(|position| format!("key{position}")).collect(),
            _ => vec!["key".to_owned()],
        }
    }

    fn word_name(&self) -> String {
        match self {
            Shape::Text => "text".to_owned(),
            Shape::Bytes { length: Some(16) } => "uuid or base64".to_owned(),
            Shape::Bytes { .. } => "base64".to_owned(),
            Shape::Uuid => "uuid".to_owned(),
            Shape::Option(inner) => format!("{} or null", inner.part_names().join(" and ")),
            other => other.name(),
        }
    }

    /// Returns the stored form of the first parts. The type decides, so `7` can be a number or a text.
    pub(super) fn parse_prefix(&self, words: &[String]) -> Result<Vec<u8>, String> {
        let (mut parts, mut stored): (VecDeque<&Shape>, Vec<u8>) = (self.parts().into(), Vec::new());
        for (position, word) in words.iter().enumerate() {
            let part: &Shape = parts.pop_front().ok_or_else(|| self.wrong_count(words))?;
            part.parse_part(word, &mut parts, &mut stored).ok_or_else(|| {
                format!("part {} of the key must be {}, but is {word:.80?}", position + 1, part.word_name())
            })?;
        }
        Ok(stored)
    }

    /// Returns a whole key, as in an export.
    pub(super) fn parse_key(&self, words: &[String]) -> Result<Vec<u8>, String> {
        let (stored, mut key) = (self.parse_prefix(words)?, Vec::new());
        self.export(&mut &*stored, &mut key).map(|()| key).ok_or_else(|| self.wrong_count(words))
    }

    /// A tuple in an `Option` adds its other parts to `later`.
    fn parse_part<'a>(
        &'a self,
        word: &str,
        later: &mut VecDeque<&'a Shape>,
        stored: &mut Vec<u8>,
    ) -> Option<()> {
        match self {
            Shape::Text => word.append_to(stored),
            Shape::Bool => word.parse::<bool>().ok()?.append_to(stored),
            Shape::Uuid => Uuid::try_parse(word).ok()?.append_to(stored),
            // The 32 digits of a UUID are also base64, but that of 24 bytes.
            Shape::Bytes { length: Some(16) } if let Ok(id) = Uuid::try_parse(word) => id.append_to(stored),
            Shape::Bytes { length } => {
                let bytes: Vec<u8> = BASE64_STANDARD.decode(word).ok()?;
                length.is_none_or(|it| it == bytes.len()).then(|| bytes.append_to(stored))?;
            }
            Shape::Option(_) if word == "null" => false.append_to(stored),
            // In double quotes, `null` is a text.
            Shape::Option(inner) => {
                let word: &str = word.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(word);
                true.append_to(stored);
                if let Some((first, others)) = inner.parts().split_first() {
                    others.iter().rev().for_each(|part| later.push_front(part));
                    first.parse_part(word, later, stored)?;
                }
            }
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
