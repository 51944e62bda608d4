//! The parsers that settings, arguments and routes share.

use std::{env, fs, path::PathBuf, time::Duration};

use proptest::{prelude::*, test_runner::RngSeed};
use raft_actor_client::HttpClient;
use raft_actor_protocol::{
    Address, changes::MembersChange, normalize_log_filter, parse_bool, parse_duration, parse_duration_in,
    parse_integer, parse_list, parse_path, parse_size,
};

const MILLISECOND: Duration = Duration::from_millis(1);

#[track_caller]
fn refuses<T: std::fmt::Debug, E: ToString>(parse: impl Fn(&str) -> Result<T, E>, cases: &[(&str, &str)]) {
    for (text, cause) in cases {
        let error = parse(text).expect_err(text).to_string();
        assert!(error.contains(cause), "{text:?}: {error}");
    }
}

#[test]
fn an_integer_has_no_fraction_sign_or_unit() {
    for text in ["1000", "1_000", "1,000", "+01000", " 1000\r\n", "\u{feff}1000", "'1000'"] {
        assert_eq!(parse_integer(text), Ok(1000), "{text:?}");
    }
    assert_eq!(parse_integer("18446744073709551615"), Ok(u64::MAX));
    let wrong = [("18446744073709551616", "too large"), ("-1", "negative"), ("1.000", "decimal point")];
    refuses(parse_integer, &wrong);
    refuses(parse_integer, &[("1,5", "group"), ("0,500", "group"), ("1 0", "digits"), ("5s", "digits")]);
    refuses(parse_integer, &[("true", "expected a number"), ("_", "expected a number"), ("0x10", "digits")]);
}

#[test]
fn a_size_is_a_whole_number_of_bytes() {
    let sizes = ["7", "7 B", "64MiB", "64 mib", "64Mi", "8GB", "1.5GiB", ".5kB", "1_000KiB"].map(parse_size);
    assert_eq!(sizes, [7, 7, 64 << 20, 64 << 20, 64 << 20, 8_000_000_000, 3 << 29, 500, 1_024_000].map(Ok));
    refuses(parse_size, &[("64M", "MiB"), ("1s", "MiB"), ("0.1KiB", "fraction"), ("-1MB", "negative")]);
    refuses(parse_size, &[("16777216TiB", "too large"), ("1,5GB", "group"), ("1GB 2MB", "one number")]);
}

#[test]
fn a_duration_is_a_whole_multiple_of_its_unit() {
    let parse = |text: &str| parse_duration_in(text, MILLISECOND);
    let times = ["50", "50 ms", "1S", "1.5s", "1m30s", "1 h 1 min", "0.5h", "2000us", "1d"].map(parse);
    assert_eq!(times, [50, 50, 1000, 1500, 90_000, 3_660_000, 1_800_000, 2, 86_400_000].map(Ok));
    refuses(parse, &[("1.5ms", "multiple of 1ms"), ("1.5", "decimal point"), ("-1s", "negative")]);
    refuses(parse, &[("1m30", "unit"), ("1 5s", "unit"), ("1MiB", "unit"), ("1s1s", "smaller")]);
    refuses(parse, &[("18446744073709551615s", "too large"), ("1s-1ms", "negative")]);
    refuses(parse_duration, &[("60", "unit"), ("2.000ms", "thousands"), ("1.500s", "thousands")]);
    assert_eq!(["0.500s", "1.125s", "1.50s"].map(parse), [500, 1125, 1500].map(Ok));
}

#[test]
fn an_address_loses_its_scheme_and_keeps_the_spelling_of_its_host() {
    let member = |text: &str| Address::parse(text)?.with_certificates(false)?.for_member();
    for (text, expected) in [
        ("Node1:7001", "Node1:7001"),
        (" \"HTTP://db_1.example.org.:80/\"\r", "db_1.example.org.:80"),
        ("http://[FD00::1]:1", "[FD00::1]:1"),
        ("::1:7001", "[::1]:7001"),
    ] {
        assert_eq!(member(text).unwrap().to_string(), expected);
    }
    for text in ["0.0.0.0:1", "0:1", "[::]:1", ":::1", "[::ffff:0.0.0.0]:1"] {
        refuses(member, &[(text, "wildcard")]);
    }
    refuses(member, &[("http://db:1/raft", "path"), ("http://me@db:1", "user")]);
    refuses(member, &[("db:1?x", "query"), ("db:1#x", "fragment"), ("http://http://db:1", "second scheme")]);
    refuses(member, &[("db:0", "port 0"), ("http://db", "port is missing"), ("db:65536", "65535")]);
    refuses(member, &[("https://db:1", "certificates"), ("tcp://db:1", "http://"), ("a..b:1", "dots")]);
    refuses(member, &[("10.0.0.256:1", "IPv4"), ("10.0.0.010:1", "IPv4"), ("7001", "no host")]);
    refuses(member, &[("::1", "IPv6"), ("db:1:2", "one port"), ("[db]:1", "IPv6"), ("[::1]", "missing")]);
}

#[test]
fn spellings_of_one_address_are_the_same() {
    let is_same = |(a, b): (&str, &str)| Address::parse(a).unwrap().is_same(&Address::parse(b).unwrap());
    let same = [("DB:1", "http://db:01/"), ("[::1]:1", "[0::0001]:1"), ("[::ffff:1.2.3.4]:1", "1.2.3.4:1")];
    assert_eq!(same.map(is_same), [true; 3]);
    assert_eq!([("a:1", "a:2"), ("a:1", "b:1"), ("[fe80::1%1]:1", "[fe80::1%2]:1")].map(is_same), [false; 3]);
}

#[test]
fn a_list_has_any_usual_separator() {
    let pairs = ["1=a:1 2=b:2", "1=a:1\r\n2=b:2\r\n", "1 = a:1; 2 =b:2;", "'1=a:1,2=b:2,'"];
    for text in pairs.into_iter().chain([r#"["1=a:1", "2=b:2"]"#, r#""1=a:1","2=b:2""#, "1='a:1' 2='b:2'"]) {
        assert_eq!(parse_list(text), ["1=a:1", "2=b:2"], "{text:?}");
    }
    assert_eq!(parse_list("1=,2=b:2"), ["1=", "2=b:2"]);
    assert_eq!(parse_list("[::1]:1 [::2]"), ["[::1]:1", "[::2]"]);
}

#[test]
fn a_client_takes_lists_and_urls_and_sends_nothing_to_an_invalid_address() {
    let client = HttpClient::new(["HTTP://a:1/ b:2;", "", "https://me:pw@proxy/one/"], MILLISECOND);
    assert_eq!(client.nodes(), ["a:1", "b:2", "https://me:pw@proxy/one"]);
    let client = HttpClient::new([format!("http://{}?raft", crate::ports::reserve())], MILLISECOND);
    let error = client.write::<()>("/x", &()).unwrap_err().to_string();
    assert!(error.starts_with("no node responds") && error.contains("must not have a query"), "{error}");
}

#[test]
fn a_change_names_each_node_and_each_address_once() {
    let read = |json: &str| {
        let change: MembersChange = serde_json::from_str(json).map_err(|error| error.to_string())?;
        change.normalize(false).map_err(|error| error.message)
    };
    assert_eq!(read(r#"{"voters":{"4":"http://A:1/"}}"#), read(r#"{"voters":{"4":"A:1"}}"#));
    refuses(read, &[(r#"{"voters":{"4":"a:1","4":"b:1"}}"#, "node 4 is named twice")]);
    refuses(read, &[(r#"{"voters":{"4":"a:1"},"learners":{"5":"A:1"}}"#, "4 and 5 have the same address")]);
}

#[test]
fn a_path_is_cleaned_unless_it_exists_as_written() {
    let home = env::home_dir().unwrap();
    assert_eq!(parse_path("\"~/my data\"\r"), Ok(home.join("my data")));
    assert_eq!(parse_path("~//data"), Ok(home.join("data")));
    assert_eq!(parse_path("a/~"), Ok(PathBuf::from("a/~")));
    let wrong =
        [("~bob/data", "only ~/"), ("$HOME/data", "variable"), ("/a/${B}", "variable"), (" ", "empty")];
    refuses(|text| parse_path(text), &wrong);

    let directory = tempfile::tempdir().unwrap();
    let literal = directory.path().join("data\r");
    assert_eq!(parse_path(&literal), Ok(directory.path().join("data")));
    fs::create_dir(&literal).unwrap();
    assert_eq!(parse_path(&literal), Ok(literal));
}

#[test]
fn booleans_and_log_levels_have_any_letter_case() {
    assert_eq!(["TRUE\r", "Yes", "1", "'off'"].map(parse_bool), [true, true, true, false].map(Ok));
    refuses(parse_bool, &[("2", "true or false")]);
    assert_eq!(normalize_log_filter("\"WARNING; My_app = Debug,\"\r"), "warn,My_app=debug");
    assert_eq!(normalize_log_filter("info, [a{b=\"c d\"}]=warning"), "info,[a{b=\"c d\"}]=warn");
}

/// Returns texts that reach the deeper branches of the parsers, and arbitrary ones.
pub(crate) fn texts() -> impl Strategy<Value = String> {
    let words = "([0-9]{1,3}|[0-9]{18,45}|0{40}|ms|s|h|w|GiB|TB|https?://|::1|db|true|1=a:1|\
                 [-+_.,;:=/%~$ \"'\\[\\]\r\n\u{feff}µ]){0,7}";
    prop_oneof![4 => words, 1 => "(?s).{0,12}"]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(3000) })]

    #[test]
    fn no_text_panics_a_parser_and_a_printed_value_reads_back(text in texts()) {
        let _ = (parse_bool(&text), parse_path(&text), normalize_log_filter(&text), parse_list(&text));
        for number in [parse_integer(&text), parse_size(&text), parse_duration_in(&text, MILLISECOND)] {
            prop_assert!(number.into_iter().all(|number| parse_integer(&number.to_string()) == Ok(number)));
        }
        for parse in [Address::parse, Address::parse_endpoint] {
            if let Ok(address) = parse(&text) {
                prop_assert!(parse(&address.to_string()).unwrap().is_same(&address));
            }
        }
    }

    #[test]
    fn decimal_places_are_exact(number: u64) {
        let (whole, places) = (number / 1000, number % 1000);
        prop_assert_eq!(parse_size(&format!("{whole}.{places:03} kB")), Ok(number));
        prop_assert_eq!(parse_duration_in(&format!("{whole}.{places:03}s"), MILLISECOND), Ok(number));
    }
}
