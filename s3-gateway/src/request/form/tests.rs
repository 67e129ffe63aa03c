//! Seeded tests of the parsers of forms and policies.

use std::collections::VecDeque;

use bytes::Bytes;
use data_encoding::BASE64;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use s3s::S3ErrorCode;
use time::OffsetDateTime;

use super::policy::Policy;
use super::reader::{Fields, FormReader};
use crate::failure::Result;
use crate::limits::{BODY_BYTES, FORM_BYTES};
use crate::request::body::Decoder;

/// The fields, the name of the file, and its data.
type Upload = (Fields, Option<String>, Vec<u8>);

fn form(parts: &[(&str, &str)]) -> Vec<u8> {
    let part =
        |(names, value): &(&str, &str)| format!("--ab\r\nContent-Disposition: form-data; {names}\r\n\r\n{value}\r\n");
    (String::from_iter(parts.iter().map(part)) + "--ab--\r\n").into()
}

fn read(body: &[u8], piece: usize) -> Result<Upload> {
    read_as("multipart/form-data; a=b; boundary=\"ab\"", body, piece)
}

fn read_as(content_type: &str, body: &[u8], piece: usize) -> Result<Upload> {
    let (mut reader, mut output) = (FormReader::new(content_type)?, VecDeque::new());
    for piece in body.chunks(piece).chain([&[][..]; 2]) {
        let had_file = reader.filename.is_some();
        reader.feed(Bytes::copy_from_slice(piece), &mut output)?;
        assert!(had_file || output.is_empty(), "data is passed on before the policy can be checked");
    }
    reader.finish()?;
    Ok((reader.fields, reader.filename, Vec::from(output).concat()))
}

fn near_boundaries(random: &mut StdRng) -> String {
    let pieces = ["\r", "\n", "\r\n", "\r\n\r\n", "-", "\r\n--", "\r\n--a", "x--ab--", "é", "\0"];
    (0..random.random_range(0..8)).map(|_| *pieces.choose(random).unwrap()).collect()
}

fn damage(random: &mut StdRng, bytes: &mut Vec<u8>) {
    let (at, other) = (random.random_range(0..bytes.len()), random.random_range(0..bytes.len()));
    match random.random_range(0..4) {
        0 => bytes[at] = random.random(),
        1 => bytes.swap(at, other),
        2 => drop(bytes.drain(at.min(other)..at.max(other))),
        _ => *bytes = [&bytes[..at], &bytes[other..]].concat(),
    }
}

#[test]
fn a_form_is_read_whole_or_refused_however_it_arrives() {
    let mut random = StdRng::seed_from_u64(1);
    for round in 0..3000 {
        let (value, data) = (near_boundaries(&mut random), near_boundaries(&mut random));
        let mut body = form(&[("name=\"KEY\"", &value), ("name=file; filename=\"f\"", &data), ("name=late", &value)]);
        let piece = random.random_range(1..40);
        let expected = (Fields::from([("key".into(), value)]), Some("f".into()), data.into_bytes());
        assert_eq!(read(&body, piece).unwrap(), expected, "round {round}");
        assert_eq!(read(body.trim_ascii_end(), piece).unwrap(), expected, "round {round}");
        assert!(read(&body[..random.random_range(0..body.len() - 2)], piece).is_err(), "round {round}");
        damage(&mut random, &mut body);
        assert_eq!(read(&body, piece).ok(), read(&body, usize::MAX).ok(), "round {round}");
    }
}

#[test]
fn a_form_that_was_written_by_hand_may_have_any_boundary_and_end_with_blank_lines() {
    let body = String::from_utf8(form(&[("name=file", "data")])).unwrap();
    let with_stars = body.replace("--ab", "--*****");
    assert_eq!(read_as("multipart/form-data;boundary=*****", with_stars.as_bytes(), 5).unwrap().2, b"data");
    assert_eq!(read(format!("{body}\r\n\n").as_bytes(), 5).unwrap().2, b"data");
}

#[test]
fn a_file_that_contains_the_boundary_is_not_cut_short() {
    for data in ["a\r\n--ab--b", "a\r\n--abc", "a\r\n--ab\r\n\r\nb"] {
        assert!(read(&form(&[("name=file", data)]), 5).is_err(), "{data:?}");
    }
    assert!(read(&form(&[("name=file", "a"), ("name=file", "b")]), 5).is_err());
    assert!(read(&form(&[("name=key", "a"), ("name=Key", "b"), ("name=file", "")]), 5).is_err());
}

#[test]
fn the_names_of_files_are_read_as_clients_write_them() {
    for (written, name) in [
        (r#"filename="a; name=b.txt""#, "a; name=b.txt"),
        (r#"filename="C:\dir\é.txt""#, "é.txt"),
        (r#"filename="../../a""#, "a"),
        (r#"filename="a\";b\"""#, "a\";b\""),
        ("filename=a; filename*=utf-8''%C3%A9", "é"),
        ("size=1", ""),
    ] {
        let body = form(&[(&format!("name=\"file\"; {written}"), "")]);
        assert_eq!(read(&body, 7).unwrap().1.unwrap(), name);
    }
}

#[test]
fn only_the_file_may_be_large() {
    let data = "d".repeat(2 * FORM_BYTES);
    for position in [0, 1] {
        let with_padding = |bytes: usize| {
            let padding = "p".repeat(bytes);
            let mut parts = vec![("name=file", &*data)];
            parts.insert(position, ("name=padding", &padding));
            form(&parts)
        };
        let room = FORM_BYTES + data.len() - with_padding(0).len();
        for piece in [1000, usize::MAX] {
            assert_eq!(read(&with_padding(room), piece).unwrap().2.len(), data.len());
            let failure = read(&with_padding(room + 1), piece).unwrap_err();
            assert!(failure.has_code(&S3ErrorCode::MaxPostPreDataLengthExceededError));
        }
    }
    let reader = FormReader::new("multipart/form-data; boundary=ab").unwrap();
    assert!(reader.check_size(BODY_BYTES).is_ok() && reader.check_size(BODY_BYTES + 1).is_err());
    for endless in [format!("--ab\r\n{data}"), format!("--ab{}", " ".repeat(data.len())), data] {
        let failure = read(endless.as_bytes(), 1000).unwrap_err();
        assert!(failure.has_code(&S3ErrorCode::MaxPostPreDataLengthExceededError), "{failure}");
    }
}

fn document(conditions: &str) -> Vec<u8> {
    format!(r#"{{"expiration": "1970-01-01T00:01:00.000Z", "conditions": [{conditions}]}}"#).into()
}

fn allows(document: &[u8], fields: &[(&str, &str)], now: i64) -> Result<()> {
    let fields = fields.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    Policy::parse(&BASE64.encode(document))?.check(&fields, OffsetDateTime::from_unix_timestamp(now).unwrap())
}

#[test]
fn every_condition_holds_and_every_field_has_one() {
    let policy = document(
        r#"{"Key": "\$a,]"}, ["eq", "$status", 201], ["STARTS-WITH", "$Content-Type", "image/"],
           ["starts-with", "$any", ""], "#,
    );
    let good = [("key", "$a,]"), ("status", "201"), ("content-type", "image/png, image/gif"), ("x-ignore-a", "")];
    assert!(allows(&policy, &good, 59).is_ok() && allows(&policy, &good, 60).is_err());
    for bad in [("key", "$a,]b"), ("status", ""), ("content-type", "image/png,text/html"), ("other", "")] {
        let failure = allows(&policy, &[&good[..], &[bad]].concat(), 0).unwrap_err();
        assert!(failure.has_code(&S3ErrorCode::AccessDenied), "{bad:?}");
    }
    assert!(allows(&policy, &good[1..], 0).is_err());
    let sizes = |conditions| Policy::parse(&BASE64.encode(&document(conditions))).map(|policy| policy.sizes).ok();
    assert_eq!(sizes(r#"["content-length-range", 2, "9"], ["content-length-range", 1, 5]"#), Some(2..=5));
    assert_eq!(sizes(r#"["content-length-range", 0, 99999999999]"#), Some(0..=BODY_BYTES));
    for invalid in ["{}", "[]", r#"["in", "$a", "b"]"#, r#"["eq", "a", "b"]"#, r#"["content-length-range", -1, 0]"#] {
        assert_eq!(sizes(invalid), None, "{invalid}");
    }
}

#[test]
fn a_damaged_policy_allows_no_foreign_key() {
    let mut random = StdRng::seed_from_u64(1);
    for round in 0..5000 {
        let mut policy = document(r#"{"key": "a\\\"\$"}, ["content-length-range", 1, 5], ["eq", "$b", ""],"#);
        damage(&mut random, &mut policy);
        assert!(allows(&policy, &[("key", "foreign")], 0).is_err(), "round {round}");
    }
}
