//! Checks the rules in a lifecycle configuration, and converts them from and to the documents of S3.

use std::collections::HashSet;

use cairn_proto::protocol::catalog::DAY_SECONDS;
use s3s::dto::{
    AbortIncompleteMultipartUpload, ExpirationStatus, LifecycleExpiration, LifecycleRule, LifecycleRuleAndOperator,
    LifecycleRuleFilter, NoncurrentVersionExpiration, Tag,
};
use time::OffsetDateTime;

use super::rules::{Form, Rule};
use crate::failure::{Result, refuse};
use crate::limits::{KEY_BYTES, OBJECT_TAGS};
use crate::store::metadata::encode_tags;

/// The most lifecycle rules of a bucket.
const RULES: usize = 1000;
/// The length of the longest ID of a rule, in characters.
const ID_CHARACTERS: usize = 255;

/// Refuses text outside the elements that have a value. The parser skips such text, so `<Filter>tmp/</Filter>` would
/// select the whole bucket. The document must be free of comments and CDATA sections.
pub(crate) fn check_text(document: &str) -> Result<()> {
    let pieces: Vec<_> = document.split('<').skip(1).filter_map(|piece| piece.split_once('>')).collect();
    for pair in pieces.windows(2) {
        let ((tag, text), (next, _)) = (pair[0], pair[1]);
        let name = tag.split_whitespace().next().unwrap_or_default();
        let is_value = next.trim_end().strip_prefix('/') == Some(name) && !["Filter", "And"].contains(&name);
        if !is_value && !text.trim().is_empty() {
            refuse!(
                MalformedXML,
                "The text after <{tag}> has no meaning there. Put it into an element, such as Prefix."
            );
        }
    }
    Ok(())
}

pub(crate) fn parse(documents: Vec<LifecycleRule>) -> Result<Vec<Rule>> {
    if !(1..=RULES).contains(&documents.len()) {
        refuse!(MalformedXML, "The configuration has {} rules. Send 1 to {RULES}.", documents.len());
    }
    let rules = documents.into_iter().map(parse_rule).collect::<Result<Vec<_>>>()?;
    let mut ids = HashSet::new();
    if let Some(rule) = rules.iter().find(|rule| !ids.insert(rule.id.clone())) {
        refuse!(InvalidArgument, "Two rules have the ID {:?}. Give each rule its own ID.", rule.id);
    }
    Ok(rules)
}

fn parse_rule(document: LifecycleRule) -> Result<Rule> {
    let id = document.id.filter(|id| !id.is_empty()).unwrap_or_else(|| format!("{:016x}", rand::random::<u64>()));
    if id.chars().count() > ID_CHARACTERS {
        refuse!(InvalidArgument, "The ID of a rule is too long. Use at most {ID_CHARACTERS} characters.");
    }
    let enabled = match document.status.as_str() {
        ExpirationStatus::ENABLED => true,
        ExpirationStatus::DISABLED => false,
        other => refuse!(MalformedXML, "A rule has the status {other:?}. Use Enabled or Disabled."),
    };
    let mut rule = Rule { id, enabled, ..Rule::default() };
    match (document.prefix, document.filter) {
        (Some(_), Some(_)) => refuse!(MalformedXML, "A rule has both Prefix and Filter. Move Prefix into Filter."),
        (prefix, None) => rule.prefix = prefix,
        (None, Some(filter)) => add_filter(&mut rule, filter)?,
    }
    if let Some(LifecycleExpiration { date, days, expired_object_delete_marker }) = document.expiration {
        rule.date = date.map(midnight).transpose()?;
        (rule.days, rule.delete_markers) = (days, expired_object_delete_marker);
        if (rule.date.is_some() && days.is_some()) || (rule.date, days, rule.delete_markers) == (None, None, None) {
            refuse!(MalformedXML, "Expiration needs either Days or Date.");
        }
    }
    if let Some(abort) = document.abort_incomplete_multipart_upload {
        rule.upload_days = Some(abort.days_after_initiation.unwrap_or(0));
    }
    if let Some(old) = document.noncurrent_version_expiration {
        rule.noncurrent_days = Some(old.noncurrent_days.unwrap_or(0));
        rule.noncurrent_versions = old.newer_noncurrent_versions;
    }
    let transitions = document.transitions.unwrap_or_default();
    if !transitions.is_empty() || document.noncurrent_version_transitions.is_some_and(|all| !all.is_empty()) {
        refuse!(InvalidStorageClass, "STANDARD is the only storage class. Remove the transitions from the rules.");
    }
    check(&rule)?;
    Ok(rule)
}

fn midnight(date: s3s::dto::Timestamp) -> Result<i64> {
    let seconds = OffsetDateTime::from(date).unix_timestamp();
    if seconds % i64::from(DAY_SECONDS) != 0 {
        refuse!(InvalidArgument, "The date of a rule must be at midnight UTC, as in 2030-01-01T00:00:00Z.");
    }
    Ok(seconds)
}

/// All conditions must hold, whether or not they are inside `And`.
fn add_filter(rule: &mut Rule, filter: LifecycleRuleFilter) -> Result<()> {
    rule.form = if filter.and.is_some() { Form::And } else { Form::Filter };
    let and = filter.and.unwrap_or_default();
    rule.prefix = match (filter.prefix, and.prefix) {
        (Some(one), Some(other)) if one.starts_with(&other) => Some(one),
        (Some(one), Some(other)) if !other.starts_with(&one) => {
            refuse!(MalformedXML, "A filter has two different prefixes. Use one rule for each.")
        }
        (one, other) => other.or(one),
    };
    rule.larger_than = filter.object_size_greater_than.max(and.object_size_greater_than);
    rule.smaller_than = filter.object_size_less_than.into_iter().chain(and.object_size_less_than).min();
    let tags: Vec<Tag> = filter.tag.into_iter().chain(and.tags.unwrap_or_default()).collect();
    encode_tags(&tags, OBJECT_TAGS)?;
    rule.tags = tags.into_iter().map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())).collect();
    let has_condition =
        rule.prefix.is_some() || !rule.tags.is_empty() || rule.larger_than.or(rule.smaller_than).is_some();
    if rule.form == Form::And && !has_condition {
        refuse!(MalformedXML, "And has no conditions. To select all objects, send an empty Filter.");
    }
    Ok(())
}

fn check(rule: &Rule) -> Result<()> {
    let ages = [rule.days, rule.upload_days, rule.noncurrent_days];
    if ages.iter().flatten().any(|days| *days < 1) {
        refuse!(InvalidArgument, "A rule has an age of less than one day. Use a positive number of days.");
    }
    if ages == [None; 3] && rule.date.is_none() && rule.delete_markers.is_none() {
        refuse!(InvalidRequest, "A rule has no action. Add Expiration or AbortIncompleteMultipartUpload.");
    }
    if rule.prefix().len() > KEY_BYTES {
        refuse!(InvalidArgument, "The prefix of a rule is longer than any key. Use at most {KEY_BYTES} bytes.");
    }
    let (lower, upper) = (rule.larger_than, rule.smaller_than);
    if lower.is_some_and(|lower| lower < 0) || upper.is_some_and(|upper| upper <= lower.unwrap_or(0)) {
        refuse!(InvalidArgument, "The sizes in a filter must not be negative, and the upper one must be the greater.");
    }
    if rule.upload_days.is_some() && (!rule.tags.is_empty() || lower.or(upper).is_some()) {
        refuse!(InvalidRequest, "Unfinished uploads can be selected only by a prefix. Give them a rule of their own.");
    }
    Ok(())
}

pub(crate) fn describe(rule: &Rule) -> LifecycleRule {
    let (prefix, object_size_greater_than, object_size_less_than) =
        (rule.prefix.clone(), rule.larger_than, rule.smaller_than);
    let mut tags = rule.tags.iter().cloned().map(|(key, value)| Tag { key: Some(key), value: Some(value) });
    let (prefix, filter) = match rule.form {
        Form::Plain => (prefix, None),
        Form::Filter => {
            let tag = tags.next();
            (
                None,
                Some(LifecycleRuleFilter { and: None, object_size_greater_than, object_size_less_than, prefix, tag }),
            )
        }
        Form::And => {
            let tags = Some(tags.collect());
            let and = LifecycleRuleAndOperator { object_size_greater_than, object_size_less_than, prefix, tags };
            (None, Some(LifecycleRuleFilter { and: Some(and), ..Default::default() }))
        }
    };
    let expiration = LifecycleExpiration {
        date: rule.date.and_then(|date| OffsetDateTime::from_unix_timestamp(date).ok()).map(Into::into),
        days: rule.days,
        expired_object_delete_marker: rule.delete_markers,
    };
    let status = if rule.enabled { ExpirationStatus::ENABLED } else { ExpirationStatus::DISABLED };
    LifecycleRule {
        id: Some(rule.id.clone()),
        status: ExpirationStatus::from_static(status),
        prefix,
        filter,
        expiration: (expiration != LifecycleExpiration::default()).then_some(expiration),
        abort_incomplete_multipart_upload: rule
            .upload_days
            .map(|days| AbortIncompleteMultipartUpload { days_after_initiation: Some(days) }),
        noncurrent_version_expiration: rule.noncurrent_days.map(|days| NoncurrentVersionExpiration {
            noncurrent_days: Some(days),
            newer_noncurrent_versions: rule.noncurrent_versions,
        }),
        noncurrent_version_transitions: None,
        transitions: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_accepted_only_as_a_value() {
        let is_accepted = |filter: &str| check_text(&format!("<Rule>{filter}</Rule>")).is_ok();
        for good in ["<Filter/>", "<Filter>\n <Prefix a='b'>t/></Prefix >\n</Filter>"] {
            assert!(is_accepted(good), "{good}");
        }
        for bad in
            ["<Filter>t/</Filter>", "<Filter><And>t/</And></Filter>", "<Filter><Prefix/>t/</Filter>", "t/<Filter/>"]
        {
            assert!(!is_accepted(bad), "{bad}");
        }
    }
}
