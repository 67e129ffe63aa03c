//! Defines lifecycle rules, their stored form, and the time at which they delete something.

use cairn_proto::clock::Timestamp;
use serde::{Deserialize, Serialize};

/// Where a rule's document had its conditions. Some clients wait until they read back exactly what they have sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Form {
    /// In the rule itself, which can have only a prefix.
    #[default]
    Plain,
    /// In `Filter`.
    Filter,
    /// In `And` within `Filter`.
    And,
}

/// A rule. A field that only a later release knows may narrow the rule, so such a field makes all rules unreadable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Rule {
    pub(crate) id: String,
    pub(crate) enabled: bool,
    pub(crate) form: Form,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prefix: Option<String>,
    /// An object must have all of these tags.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) tags: Vec<(String, String)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) larger_than: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) smaller_than: Option<i64>,
    /// The age at which objects expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) days: Option<i32>,
    /// The time from which objects of any age expire, in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) date: Option<i64>,
    /// The age at which unfinished uploads expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) upload_days: Option<i32>,
    /// This field and the next two concern old versions and delete markers. No bucket has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) noncurrent_days: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) noncurrent_versions: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delete_markers: Option<bool>,
}

pub(crate) fn encode(rules: &[Rule]) -> String {
    serde_json::to_string(rules).expect("a rule has only strings and numbers")
}

/// Returns `None` if a later release has stored rules that this one does not understand.
pub(crate) fn decode(stored: &str) -> Option<Vec<Rule>> {
    serde_json::from_str(stored).ok()
}

/// Returns the first midnight at which something is older than a number of days, in seconds since 1970.
fn midnight_after(since: Timestamp, days: i32, day_s: u32) -> i64 {
    let day = i64::from(day_s.max(1));
    since.seconds.div_euclid(day).saturating_add(i64::from(days) + 1).saturating_mul(day)
}

impl Rule {
    pub(crate) fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    pub(crate) fn expires_objects(&self) -> bool {
        self.enabled && (self.days.is_some() || self.date.is_some())
    }

    /// Returns when the rule deletes an object, provided that the object has the rule's tags.
    pub(crate) fn object_expiry(&self, key: &str, size: u64, changed: Timestamp, day_s: u32) -> Option<i64> {
        let size = i64::try_from(size).unwrap_or(i64::MAX);
        let applies = self.enabled
            && key.starts_with(self.prefix())
            && self.larger_than.is_none_or(|bound| size > bound)
            && self.smaller_than.is_none_or(|bound| size < bound);
        self.date.or(self.days.map(|days| midnight_after(changed, days, day_s))).filter(|_| applies)
    }

    /// Returns when the rule deletes an unfinished upload.
    pub(crate) fn upload_expiry(&self, key: &str, started: Timestamp, day_s: u32) -> Option<i64> {
        let days = self.upload_days.filter(|_| self.enabled && key.starts_with(self.prefix()))?;
        Some(midnight_after(started, days, day_s))
    }

    /// Returns whether an object with these stored tags has all tags of the rule.
    pub(crate) fn accepts_tags(&self, stored: &[u8]) -> bool {
        let has = |(key, value): &(String, String)| {
            form_urlencoded::parse(stored).any(|found| found.0 == key.as_str() && found.1 == value.as_str())
        };
        self.tags.iter().all(has)
    }
}

/// Returns when a file whose age counts from `changed` expires, and the rule that deletes it first.
pub(crate) fn first_expiry<'r>(
    rules: &'r [Rule],
    key: &str,
    (size, changed): (u64, Timestamp),
    tags: &[u8],
    day_s: u32,
) -> Option<(i64, &'r Rule)> {
    let timed = rules.iter().filter_map(|rule| Some((rule.object_expiry(key, size, changed, day_s)?, rule)));
    timed.filter(|(_, rule)| rule.accepts_tags(tags)).min_by_key(|(time, _)| *time)
}

/// Returns the fewest prefixes whose listings contain every object that can expire.
pub(crate) fn prefixes(rules: &[Rule]) -> Vec<&str> {
    let mut prefixes: Vec<_> = rules.iter().filter(|rule| rule.expires_objects()).map(Rule::prefix).collect();
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(*earlier));
    prefixes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(prefix: &str) -> Rule {
        Rule { enabled: true, prefix: Some(prefix.into()), days: Some(2), ..Rule::default() }
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanos: 0 }
    }

    #[test]
    fn an_age_is_rounded_up_to_the_next_midnight() {
        let expiry = |seconds| rule("").object_expiry("k", 0, at(seconds), 10);
        assert_eq!([99, 100, 109, 110, i64::MAX].map(expiry), [120, 130, 130, 140, i64::MAX].map(Some));
        let uploads = Rule { days: None, upload_days: Some(1), ..rule("a") };
        assert_eq!(["ab", "b"].map(|key| uploads.upload_expiry(key, at(100), 10)), [Some(120), None]);
        assert_eq!((uploads.object_expiry("a", 0, at(0), 10), rule("").upload_expiry("a", at(0), 10)), (None, None));
    }

    #[test]
    fn a_rule_applies_only_if_all_its_conditions_hold() {
        let tags = vec![("a b".into(), "1".into()), ("c".into(), String::new())];
        let narrow = Rule { larger_than: Some(4), smaller_than: Some(6), tags, ..rule("p/") };
        let applies = |rule: &Rule, key, size| rule.object_expiry(key, size, at(0), 10).is_some();
        assert_eq!([4, 5, 6].map(|size| applies(&narrow, "p/k", size)), [false, true, false]);
        assert!(!applies(&narrow, "p", 5) && !applies(&Rule { enabled: false, ..narrow.clone() }, "p/k", 5));
        let accepted = ["a+b=1&c=&d=2", "a+b=1", "a+b=2&c=", ""].map(|tags| narrow.accepts_tags(tags.as_bytes()));
        assert_eq!(accepted, [true, false, false, false]);
    }

    #[test]
    fn no_key_is_listed_twice() {
        let rules = [rule("a/b"), rule("b"), rule("a/"), rule("a/c"), rule("b"), Rule { enabled: false, ..rule("") }];
        assert_eq!(prefixes(&rules), ["a/", "b"]);
    }

    #[test]
    fn the_stored_form_is_permanent_and_an_unknown_condition_is_not_ignored() {
        let stored = concat!(
            r#"[{"id":"i","enabled":true,"form":"And","prefix":"p","tags":[["k","v"]],"larger_than":1,"#,
            r#""smaller_than":2,"days":3,"date":4,"upload_days":5,"noncurrent_days":6,"noncurrent_versions":7,"#,
            r#""delete_markers":true}]"#
        );
        assert_eq!(encode(&decode(stored).unwrap()), stored);
        assert_eq!(decode(&stored.replace("prefix", "suffix")), None);
    }
}
