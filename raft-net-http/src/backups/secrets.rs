//! Removes credentials from the errors of the S3 client.

use raft_actor_protocol::printable;

/// The client appends the body of a response after these words, and in the first case after the status.
const STATUS: &str = "non-2xx status code: ";
const RESPONSE: &str = "returned error response";

const TEXT_CHARS_MAX: usize = 600;

/// Returns the HTTP status in the text of an error.
pub(super) fn status_in(text: &str) -> Option<u16> {
    text.split_once(STATUS)?.1.get(..3)?.parse().ok()
}

/// Keeps only the error code of a response body, because S3 repeats the key id and the session token there.
/// Also hides the values of those `variables` that are credentials.
pub(super) fn without_secrets(text: &str, variables: impl Iterator<Item = (String, String)>) -> String {
    let after_status = |at: usize| Some(at + STATUS.len() + text[at + STATUS.len()..].find(':')?);
    let starts =
        [text.find(STATUS).and_then(after_status), text.find(RESPONSE).map(|at| at + RESPONSE.len())];
    let (head, body) = text.split_at(starts.into_iter().flatten().min().unwrap_or(text.len()));
    let code = body.split_once("<Code>").and_then(|(_, rest)| Some(rest.split_once("</Code>")?.0));
    let mut text: String = match code.filter(|code| code.chars().all(char::is_alphanumeric)) {
        Some(code) => format!("{head} ({code})"),
        None => head.to_owned(),
    };
    let is_secret = |name: &str| ["KEY", "TOKEN", "SECRET", "PROXY"].iter().any(|word| name.contains(word));
    let mut secrets = Vec::from_iter(variables.filter(|(name, _)| is_secret(&name.to_ascii_uppercase())));
    // One secret can contain another.
    secrets.sort_by_key(|(_, value)| usize::MAX - value.len());
    for (_, value) in secrets {
        text = text.replace(&value, "***");
    }
    printable(&String::from_iter(text.chars().take(TEXT_CHARS_MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_status_and_its_code_but_no_secret() {
        let variables =
            [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "id-key"), ("AWS_REGION", "eu")];
        for (text, expected) in [
            ("non-2xx status code: 403 No: <Code>Bad</Code> token", "non-2xx status code: 403 No (Bad)"),
            ("non-2xx status code: 502 No: <Code>a token</Code>", "non-2xx status code: 502 No"),
            ("returned error response: token non-2xx status code: 1: x", "returned error response"),
            ("id-key in eu\n", "*** in eu\\n"),
        ] {
            let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            assert_eq!(without_secrets(text, variables), expected);
        }
    }
}
