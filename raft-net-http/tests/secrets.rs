//! Lists of secrets, as people save them.

use raft_net_http::settings::{Definition, Sources, Values};

/// Reads `keys` from a file if the text begins with that name, and otherwise from a variable.
fn read<T>(text: &str, reader: fn(&mut Values, &str) -> Vec<T>) -> Result<Vec<T>, String> {
    let (file, mut sources) =
        (tempfile::Builder::new().suffix(".toml").tempfile().unwrap(), Sources::default());
    if text.starts_with("keys") {
        std::fs::write(&file, text).unwrap();
        sources.file = Some(file.path().to_owned());
    } else {
        sources.environment.insert("RAFT_KEYS".to_owned(), text.to_owned());
    }
    let mut values = sources.read(&[Definition::required("keys", "a,b", "")]).unwrap();
    let list = reader(&mut values, "keys");
    values
        .finish()
        .inspect_err(|_| assert!(list.is_empty()))
        .map(|()| list)
        .map_err(|error| error.to_string())
}

#[test]
fn commas_line_breaks_and_arrays_separate_secrets() {
    for text in ["k1==,/k+2", "\u{feff}k1==\r\n/k+2\r\n", " k1== ,\n\n /k+2,", r#"keys = ["k1==", " /k+2"]"#]
    {
        assert_eq!(read(text, Values::secrets).unwrap(), ["k1==", "/k+2"], "{text}");
    }
    let users = [("ada@a.org", "k1=="), ("zoë", "k2")].map(|(name, key)| (name.to_owned(), key.to_owned()));
    for text in [
        "ada@a.org=k1==\nzoë=k2\n",
        "ada@a.org = k1==, zoë= k2",
        r#"keys = { "zoë" = "k2", "ada@a.org" = "k1==" }"#,
    ] {
        assert_eq!(read(text, Values::named_secrets).unwrap(), users, "{text}");
    }
}

#[test]
fn no_comment_space_or_variable_becomes_a_secret_and_no_problem_quotes_one() {
    let variables = ["${S3CRET}", "$S3CRET", "%S3CRET%", "{{S3CRET}}", "$(S3CRET)", "<S3CRET>", "@S3CRET@"];
    let others = [
        "S3CRET # old",
        "S3CRET#old",
        "my S3CRET",
        "S3CRET;k",
        "\"S3CRET\"",
        "S3CRET\u{a0}k",
        "S3CRET\u{fffd}",
        "==",
    ];
    for secret in variables.into_iter().chain(others) {
        let problems = [
            read(&format!("k,{secret}"), Values::secrets).unwrap_err(),
            read(&format!("keys = ['k', '{secret}']"), Values::secrets).unwrap_err(),
            read(&format!("ada=k\nbob={secret}"), Values::named_secrets).unwrap_err(),
        ];
        assert!(
            problems.iter().all(|it| it.contains("keys: item 2 ") && !it.contains("S3CRET")),
            "{problems:?}"
        );
    }
    for item in
        ["#bob=k2", "//bob=k2", ";bob=k2", "# bob=k2", "$USER=k2", "=k2", "bob=", "k2", "k2==", "bob=k"]
    {
        assert!(
            read(&format!("ada=k\n{item}"), Values::named_secrets).unwrap_err().contains("item 2 "),
            "{item}"
        );
    }
    for (text, problem) in [
        (",", "is not set"),
        ("", "is not set"),
        ("keys = [true]", "in quotes"),
        ("keys = ['k', '']", "item 2"),
    ] {
        assert!(read(text, Values::secrets).unwrap_err().contains(problem), "{text}");
    }
}

#[test]
fn a_table_of_secrets_takes_no_name_of_a_setting() {
    // The second one is a removed setting.
    for name in ["keys", "client_routes"] {
        let table = format!("keys = {{ ada = 'k', {name} = 'S3CRET' }}");
        let problem = read(&table, Values::named_secrets).unwrap_err();
        assert!(problem.contains(&format!("the setting {name}; move it above [keys]")), "{problem}");
        assert!(!problem.contains("S3CRET"), "{problem}");
        let list = read(&format!("keys = ['{name}=k']"), Values::named_secrets);
        assert_eq!(list.unwrap(), [(name.to_owned(), "k".to_owned())]);
    }
}
