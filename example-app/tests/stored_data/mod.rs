//! Opens the data that the releases have written. `README.md` describes the fixtures.

mod club;
mod database;
mod desks;
mod encodings;
mod first_layout;
mod handover;
mod indexes;
mod later_versions;
mod logged_rows;
mod machines;
mod orders;
mod programs;
mod queues;
mod retries;
mod service;
mod shop;
mod unknown;

use std::{collections::BTreeMap, fs, path::Path};

use crc_fast::CrcAlgorithm;
use tempfile::TempDir;

const CHECKSUMS: [(&str, u32); 41] = [
    ("eighth-handover", 0x234d_1935),
    ("eighth-indexes", 0xc5cf_9e0d),
    ("eighth-plain", 0xe466_7ec6),
    ("eighth-shards", 0x212d_7fd1),
    ("eighth-tables", 0xba6e_ab16),
    ("fifth-plain", 0xb2b9_147d),
    ("fifth-shards", 0x0f8b_f72f),
    ("fifth-size", 0x1b0e_e419),
    ("fifth-tables", 0x84a5_65f2),
    ("first-cluster", 0x4bc6_4448),
    ("first-store", 0xc90e_13e3),
    ("fourth-queues", 0xd2f5_e67a),
    ("fourth-removal", 0x6f44_5fa0),
    ("fourth-shards", 0xd895_660b),
    ("fourth-store", 0xc8ea_a3ab),
    ("fourth-tables", 0xc350_27d5),
    ("later-versions", 0x02ab_301f),
    ("ninth-rows", 0xbde8_f44f),
    ("restored-shards", 0x66ce_3537),
    ("second-database", 0xdf4e_15a9),
    ("second-shards", 0x458d_1cbe),
    ("second-store", 0xb829_83e3),
    ("service", 0x624a_c593),
    ("seventh-plain", 0x03b3_717f),
    ("seventh-plain-v2", 0x2f7f_7c8c),
    ("seventh-replaced-voter", 0x10f4_aa20),
    ("seventh-shards", 0x7048_e9eb),
    ("seventh-shards-v2", 0xe8d9_e258),
    ("seventh-tables", 0x44a9_05a5),
    ("seventh-tables-v2", 0x1fa4_be9d),
    ("sixth-handover", 0x6e3c_79ca),
    ("sixth-lent-data", 0x5396_2df2),
    ("sixth-plain", 0x699f_73ae),
    ("sixth-shards", 0x7e77_43c1),
    ("sixth-tables", 0xb779_fcbb),
    ("third-continued-store", 0x90bb_941d),
    ("third-later-versions", 0x3463_0166),
    ("third-restored-shards", 0xea9c_854f),
    ("third-service", 0xac5b_d24a),
    ("third-shards", 0xbb46_2518),
    ("third-store", 0x8dac_8b34),
];

/// The content of each path.
type Files = BTreeMap<String, Vec<u8>>;

fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

fn fixture(name: &str) -> Files {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/stored_data/fixtures/{name}.txt"));
    let text = fs::read_to_string(file).unwrap();
    let found = (name, checksum(text.as_bytes()));
    assert!(CHECKSUMS.contains(&found), "{found:x?}: a released fixture never changes; add a new one");
    let mut files: Vec<(String, Vec<u8>)> = Vec::new();
    for line in text.lines() {
        if line.starts_with('/') {
            files.push((line.to_owned(), Vec::new()));
            continue;
        }
        let bytes = &mut files.last_mut().unwrap().1;
        if let Some(text) = line.strip_prefix('|') {
            bytes.extend(text.bytes());
            continue;
        }
        for word in line.split_whitespace() {
            let (hex, count) = word.split_once('*').unwrap_or((word, "1"));
            let once = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
            bytes.extend(once.collect::<Vec<u8>>().repeat(count.parse().unwrap()));
        }
    }
    files.into_iter().collect()
}

fn unpack(files: &Files) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    unpack_into(below(files, "/"), root.path());
    root
}

fn unpack_into<'a>(files: impl Iterator<Item = (&'a str, &'a [u8])>, directory: &Path) {
    for (path, bytes) in files {
        let path = directory.join(path);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, bytes)).unwrap();
    }
}

/// Returns the files in a directory, with paths that are relative to it.
fn below<'a>(files: &'a Files, directory: &str) -> impl Iterator<Item = (&'a str, &'a [u8])> {
    files.iter().filter_map(move |(path, bytes)| Some((path.strip_prefix(directory)?, &bytes[..])))
}
