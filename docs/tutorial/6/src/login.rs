use std::collections::HashMap;

use raft_service::{Definition, Error, ErrorKind, Login, Values};

pub(crate) const SETTINGS: &[Definition] =
    &[Definition::required("api_users", "ada=TOKEN", "The users and their tokens.")];

pub(crate) fn read(values: &mut Values) -> Login {
    let users = values.named_secrets("api_users");
    let users: HashMap<String, String> = users.into_iter().map(|(user, token)| (token, user)).collect();
    Login::new(async move |headers| {
        let user = users.get(headers.bearer()?).cloned();
        user.ok_or_else(|| Error::new(ErrorKind::Unauthenticated, "the token is unknown"))
    })
}
