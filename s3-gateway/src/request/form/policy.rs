//! The policy of a form, which says what the holder of the form may upload, and until when.

use std::ops::RangeInclusive;

use data_encoding::BASE64;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::reader::Fields;
use crate::failure::{Result, refuse};
use crate::limits::BODY_BYTES;

/// The fields that need no condition, because they make up the signature.
const SIGNATURE: [&str; 4] = ["policy", "signature", "x-amz-signature", "awsaccesskeyid"];
/// The prefixes of further such fields. A checksum can only make an upload fail.
const UNRESTRICTED: [&str; 2] = ["x-ignore-", "x-amz-checksum-"];

struct Condition {
    field: String,
    value: String,
    is_prefix: bool,
}

pub(super) struct Policy {
    expiration: OffsetDateTime,
    conditions: Vec<Condition>,
    /// The sizes that the file may have.
    pub(super) sizes: RangeInclusive<u64>,
}

impl Policy {
    pub(super) fn parse(encoded: &str) -> Result<Self> {
        let json = BASE64.decode(String::from_iter(encoded.split_whitespace()).as_bytes()).unwrap_or_default();
        let Ok(document) = serde_json::from_slice::<Value>(&standard_json(&json)) else {
            refuse!(InvalidPolicyDocument, "The policy is not JSON in Base64. Correct it.");
        };
        let expiration = document["expiration"].as_str().filter(|time| time.contains('T'));
        let Some(expiration) = expiration.and_then(|time| OffsetDateTime::parse(time, &Rfc3339).ok()) else {
            refuse!(InvalidPolicyDocument, "The policy has no valid expiration. Use the form 2027-01-31T12:00:00Z.");
        };
        let Some(conditions) = document["conditions"].as_array() else {
            refuse!(InvalidPolicyDocument, "The policy has no list of conditions. Add one.");
        };
        let mut policy = Self { expiration, conditions: Vec::new(), sizes: 0..=BODY_BYTES };
        for condition in conditions {
            if policy.add(condition).is_none() {
                refuse!(
                    InvalidPolicyDocument,
                    "The condition {condition} is not valid. Use an object, eq, starts-with or content-length-range."
                );
            }
        }
        Ok(policy)
    }

    fn add(&mut self, condition: &Value) -> Option<()> {
        if let Some(pairs) = condition.as_object().filter(|pairs| !pairs.is_empty()) {
            return pairs.iter().try_for_each(|(field, value)| self.require(field, value, false));
        }
        let [operator, first, second] = &condition.as_array()?[..] else { return None };
        match operator.as_str()?.to_ascii_lowercase().as_str() {
            "eq" => self.require(first.as_str()?.strip_prefix('$')?, second, false),
            "starts-with" => self.require(first.as_str()?.strip_prefix('$')?, second, true),
            "content-length-range" => {
                let (least, most): (u64, u64) = (scalar(first)?.parse().ok()?, scalar(second)?.parse().ok()?);
                self.sizes = least.max(*self.sizes.start())..=most.min(*self.sizes.end());
                Some(())
            }
            _ => None,
        }
    }

    fn require(&mut self, field: &str, value: &Value, is_prefix: bool) -> Option<()> {
        self.conditions.push(Condition { field: field.to_ascii_lowercase(), value: scalar(value)?, is_prefix });
        Some(())
    }

    /// Fails unless the fields meet every condition, and every field has a condition. A missing field counts as empty.
    pub(super) fn check(&self, fields: &Fields, now: OffsetDateTime) -> Result<()> {
        if now >= self.expiration {
            refuse!(AccessDenied, "The policy of the form has expired. Sign a new one.");
        }
        for Condition { field, value, is_prefix } in &self.conditions {
            let sent = fields.get(field).map_or("", String::as_str);
            let holds = match is_prefix {
                // A browser obeys the last type in a list, so each one must have the prefix.
                true if field == "content-type" && !value.contains(',') => {
                    sent.split(',').all(|one| one.trim_start().starts_with(value.as_str()))
                }
                true => sent.starts_with(value.as_str()),
                false => sent == value,
            };
            if !holds {
                let verb = if *is_prefix { "begin with" } else { "be" };
                refuse!(AccessDenied, "The policy requires the field {field} to {verb} {value:?}. Correct the field.");
            }
        }
        let is_covered = |name: &str| {
            SIGNATURE.contains(&name)
                || UNRESTRICTED.iter().any(|prefix| name.starts_with(prefix))
                || self.conditions.iter().any(|condition| condition.field == name)
        };
        match fields.keys().find(|name| !is_covered(name)) {
            Some(name) => refuse!(AccessDenied, "The policy has no condition for the field {name}. Add one."),
            None => Ok(()),
        }
    }
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

/// Removes what Amazon S3 allows beyond JSON: the escapes `\$` and `\v`, and a comma after the last item.
fn standard_json(text: &[u8]) -> Vec<u8> {
    let (mut json, mut bytes, mut is_in_string) = (Vec::new(), text.iter().copied(), false);
    while let Some(byte) = bytes.next() {
        match (byte, is_in_string) {
            (b'\\', true) => match bytes.next() {
                Some(b'$') => json.push(b'$'),
                Some(b'v') => json.extend_from_slice(b"\\u000b"),
                other => json.extend([byte].into_iter().chain(other)),
            },
            (b']' | b'}', false) => {
                let kept = json.trim_ascii_end();
                json.truncate(kept.strip_suffix(b",").unwrap_or(kept).len());
                json.push(byte);
            }
            _ => {
                is_in_string ^= byte == b'"';
                json.push(byte);
            }
        }
    }
    json
}
