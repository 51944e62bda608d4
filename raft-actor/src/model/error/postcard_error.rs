//! The errors of postcard in words. Its own texts are the names of variants, such as "Pop".

use std::convert::Infallible;

use postcard::{DecodeError, DeserializerError, SerializerError, UnexpectedEnd};

/// Why postcard can't encode or decode a value.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PostcardError(&'static str);

impl From<DeserializerError<UnexpectedEnd, Infallible>> for PostcardError {
    fn from(error: DeserializerError<UnexpectedEnd, Infallible>) -> PostcardError {
        PostcardError(match error {
            DeserializerError::Decode(DecodeError::Pop(_)) => "the bytes end before the value does",
            DeserializerError::TrailingBytes => "unexpected bytes follow the value",
            DeserializerError::UnsupportedDeserAny
            | DeserializerError::UnsupportedDeserIdent
            | DeserializerError::UnsupportedDeserIgnoredAny => "the type needs an encoding that stores names",
            _ => "the bytes are no value of this type",
        })
    }
}

impl From<SerializerError<Infallible, Infallible>> for PostcardError {
    fn from(error: SerializerError<Infallible, Infallible>) -> PostcardError {
        PostcardError(match error {
            SerializerError::SeqLengthUnknown => "a sequence or map does not state its length",
            _ => "the type's `Serialize` has failed",
        })
    }
}
