//! Keys keep their order, and come back from their bytes, from an export and from an operator's words.

use std::fmt::Debug;

use raft_actor::internal::offline::Tokens;
use uuid::Uuid;

use super::key::{Encode, Key};

fn stored(key: &impl Key) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.append_to(&mut bytes);
    bytes
}

fn typed<K: Key>(words: &[&str]) -> Result<Vec<u8>, String> {
    K::shape().parse_prefix(&Vec::from_iter(words.iter().map(|it| it.to_string())))
}

/// Takes ascending keys, each with its words.
fn check<K: Key + Debug + Ord>(keys: &[(K, &[&str])]) {
    assert!(keys.is_sorted_by(|a, b| a.0 < b.0 && stored(&a.0) < stored(&b.0)));
    for (key, words) in keys {
        let (bytes, mut exported, mut imported) = (stored(key), Vec::new(), Vec::new());
        assert_eq!(K::take_from(&mut &*bytes).as_ref(), Some(key));
        K::shape().export(&mut &*bytes, &mut exported).unwrap();
        K::shape().import(&mut Tokens(&exported), &mut imported).unwrap();
        assert_eq!([imported, typed::<K>(words).unwrap()], [bytes.clone(), bytes], "{key:?}");
    }
}

#[test]
fn booleans_and_options_are_keys() {
    check::<(bool, u8)>(&[((false, 9), &["false", "9"]), ((true, 0), &["true", "0"])]);
    let text = |text: &str| Some(text.to_owned());
    check::<Option<String>>(&[
        (None, &["null"]),
        (text(""), &[""]),
        (text("\"a\""), &["\"\"a\"\""]),
        (text("a"), &["a"]),
        (text("null"), &["\"null\""]),
    ]);
    check::<Option<Option<i8>>>(&[(None, &["null"]), (Some(None), &["\"null\""]), (Some(Some(-1)), &["-1"])]);
    check::<(Option<(u8, bool)>, u8)>(&[
        ((None, 7), &["null", "7"]),
        ((Some((1, true)), 2), &["1", "true", "2"]),
    ]);
    assert_eq!([stored(&Some(true)), stored(&None::<bool>)], [vec![1, 1], vec![0]]);
    assert!(typed::<bool>(&["1"]).unwrap_err().contains("must be bool"));
    assert!(typed::<Option<u8>>(&["none"]).unwrap_err().contains("must be u8 or null"));
}

#[test]
fn a_uuid_has_the_bytes_of_its_array_and_each_usual_form() {
    let text = "67e55044-10b1-426f-9247-bb680e5f0008";
    let (id, digits, capitals) = (Uuid::parse_str(text).unwrap(), text.replace('-', ""), text.to_uppercase());
    assert_eq!(stored(&id), stored(id.as_bytes()));
    for word in [text, &digits, &capitals] {
        check::<Uuid>(&[(id, &[word])]);
        check::<[u8; 16]>(&[([0; 16], &["AAAAAAAAAAAAAAAAAAAAAA=="]), (*id.as_bytes(), &[word])]);
    }
    for (from, to) in [(Uuid::shape(), <[u8; 16]>::shape()), (<[u8; 16]>::shape(), Uuid::shape())] {
        let (mut exported, mut imported) = (Vec::new(), Vec::new());
        from.export(&mut &*stored(&id), &mut exported).unwrap();
        to.import(&mut Tokens(&exported), &mut imported).unwrap();
        assert_eq!(imported, stored(&id));
    }
    assert!(typed::<[u8; 16]>(&[&digits[4..]]).unwrap_err().contains("must be uuid or base64"));
}
