//! `cairnctl s3 bucket allow-… | deny-…`: manages anonymous reads and expiry. The JSON field names are a stable
//! interface: fields may be added, but are never renamed.

use std::collections::HashMap;

use cairn_proto::printable::Printable;
use cairn_proto::protocol::catalog::{AnonymousReads, BucketSettings, CatalogRequest, DAY_SECONDS, KeyStatus, KeyUser};
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};
use serde::Serialize;

use super::values::{day_text, parse_day, parse_id, parse_user};
use crate::admin::{AdminClient, catalog};
use crate::confirmation::Consent;
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

const LIST: &str = "list the settings of the buckets";
const SET_ANONYMOUS: &str = "change the anonymous reads of the bucket";
const SET_EXPIRY: &str = "change the expiry of the bucket";

/// The commands of `cairnctl s3 bucket` that change settings.
#[derive(Subcommand)]
pub(crate) enum SettingsCommand {
    /// Let everybody read the objects of a bucket without an access key.
    ///
    /// Anonymous readers have the permissions of one user, and never see snapshots. An option that is not given keeps
    /// its value. At first, all keys are open, and listings are not.
    #[command(after_help = examples(&[
        ("Serve the objects below img/", "cairnctl s3 bucket allow-anonymous site --user 65534 --prefix img/"),
        ("Let everybody list and read a bucket", "cairnctl s3 bucket allow-anonymous lake --user 65534 --list"),
    ]))]
    AllowAnonymous(AnonymousArguments),
    /// End the anonymous reads of a bucket.
    #[command(after_help = examples(&[("Require an access key again", "cairnctl s3 bucket deny-anonymous site")]))]
    DenyAnonymous(Named),
    /// Let S3 clients give a bucket lifecycle rules, which delete objects by their age.
    ///
    /// The rules also delete files that were written on a mount, if the access key that set them may delete those.
    #[command(after_help = examples(&[("Allow lifecycle rules in s3://logs", "cairnctl s3 bucket allow-expiry logs")]))]
    AllowExpiry {
        #[command(flatten)]
        bucket: Named,
        /// For tests: shorten the day of the bucket's rules to this many seconds [default: unchanged, and at first
        /// 86400]
        #[arg(long, value_name = "SECONDS", value_parser = parse_day)]
        day_seconds: Option<u32>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Remove the lifecycle rules of a bucket, and refuse new ones.
    #[command(after_help = examples(&[("Stop the expiry in s3://logs", "cairnctl s3 bucket deny-expiry logs")]))]
    DenyExpiry(Named),
}

/// The bucket that a command changes.
#[derive(Args)]
pub(crate) struct Named {
    #[command(flatten)]
    target: Target,
    /// The name of the bucket.
    name: String,
}

/// `cairnctl s3 bucket allow-anonymous`
#[derive(Args)]
pub(crate) struct AnonymousArguments {
    #[command(flatten)]
    bucket: Named,
    /// The user ID and the group ID with which anonymous requests run. Without GID, the group ID equals the user ID.
    /// Required unless the bucket already allows anonymous reads.
    #[arg(long, value_name = "UID[:GID]", value_parser = parse_user, help_heading = "Anonymous user")]
    user: Option<(u32, u32)>,
    /// The user's supplementary group IDs, separated by commas [default: unchanged]
    #[arg(long, value_name = "GID", value_delimiter = ',', value_parser = parse_id, help_heading = "Anonymous user")]
    groups: Vec<u32>,
    /// Remove the supplementary groups.
    #[arg(long, conflicts_with = "groups", help_heading = "Anonymous user")]
    no_groups: bool,
    /// Open only the keys that begin with this text, in place of the earlier prefixes. Repeat the option for further
    /// prefixes [default: unchanged]
    // An empty value, such as an unset variable of the shell, must not open the whole bucket.
    #[arg(long, value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    #[arg(help_heading = "Permissions")]
    prefix: Vec<String>,
    /// Open all keys.
    #[arg(long, conflicts_with = "prefix", help_heading = "Permissions")]
    all_keys: bool,
    /// Also let everybody list these keys.
    #[arg(long, help_heading = "Permissions")]
    list: bool,
    /// Refuse listings again.
    #[arg(long, conflicts_with = "list", help_heading = "Permissions")]
    no_list: bool,
}

impl AnonymousArguments {
    /// Returns the changed setting, or `None` if it has no user.
    fn apply(&self, before: Option<AnonymousReads>) -> Option<AnonymousReads> {
        let all_keys = vec![String::new()];
        let (user, groups, prefixes, may_list) = match before {
            Some(AnonymousReads { user, prefixes, may_list }) => {
                (Some((user.uid, user.gid)), user.groups, prefixes, may_list)
            }
            None => (None, Vec::new(), all_keys.clone(), false),
        };
        let (uid, gid) = self.user.or(user)?;
        let groups = if self.groups.is_empty() && !self.no_groups { groups } else { self.groups.clone() };
        let prefixes = match self.prefix.as_slice() {
            [] if self.all_keys => all_keys,
            [] => prefixes,
            given => given.to_vec(),
        };
        let may_list = self.list || (may_list && !self.no_list);
        Some(AnonymousReads { user: KeyUser { uid, gid, groups, read_only: true }, prefixes, may_list })
    }
}

/// The settings of a bucket. A field is present only if its setting is on.
#[derive(Default, Serialize)]
pub(super) struct SettingsView {
    #[serde(skip_serializing_if = "Option::is_none")]
    anonymous: Option<AnonymousView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiry: Option<ExpiryView>,
}

#[derive(Serialize)]
struct AnonymousView {
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
    /// The empty prefix stands for the whole bucket.
    prefixes: Vec<String>,
    list: bool,
}

#[derive(Serialize)]
struct ExpiryView {
    /// The length of a day, in seconds.
    day_s: u32,
    has_rules: bool,
    /// The name of the access key that set the rules. It is null without rules, and if the key was removed.
    key: Option<String>,
}

impl AnonymousView {
    fn of(AnonymousReads { user, prefixes, may_list }: AnonymousReads) -> Self {
        Self { uid: user.uid, gid: user.gid, groups: user.groups, prefixes, list: may_list }
    }

    fn text(&self) -> String {
        let prefixes: Vec<_> = self.prefixes.iter().map(|prefix| format!("{}*", Printable(prefix.as_str()))).collect();
        let listings = if self.list { " and listings" } else { "" };
        format!("anonymous reads{listings} of {} as user {}:{}", prefixes.join(" "), self.uid, self.gid)
    }
}

impl SettingsView {
    fn of(BucketSettings { anonymous, day_s, lifecycle }: BucketSettings, keys: &[KeyStatus]) -> Self {
        let key = lifecycle.as_ref().and_then(|rules| keys.iter().find(|key| key.id == rules.key));
        let (has_rules, key) = (lifecycle.is_some(), key.map(|key| key.name.clone()));
        Self {
            anonymous: anonymous.map(AnonymousView::of),
            expiry: day_s.map(|day_s| ExpiryView { day_s, has_rules, key }),
        }
    }

    /// Returns the columns that follow the bucket's directory.
    pub(super) fn text(&self) -> String {
        let anonymous = self.anonymous.as_ref().map(|view| format!("  {}", view.text()));
        let expiry = self.expiry.as_ref().map(|ExpiryView { day_s, has_rules, key }| {
            let rules = match key {
                Some(key) => format!("rules of the key {key}"),
                None if *has_rules => "rules suspended, because their key was removed".to_owned(),
                None => "no rules".to_owned(),
            };
            format!("  expiry allowed{}, {rules}", day_text(*day_s))
        });
        anonymous.into_iter().chain(expiry).collect()
    }
}

/// Returns the settings by the names of their buckets.
pub(super) async fn all(client: &AdminClient) -> Result<HashMap<String, SettingsView>, ControlError> {
    let all = stored(client, LIST).await?;
    let has_rules = all.iter().any(|(_, settings)| settings.lifecycle.is_some());
    let keys = if has_rules { catalog::keys(client, LIST).await? } else { Vec::new() };
    Ok(all.into_iter().map(|(name, settings)| (name, SettingsView::of(settings, &keys))).collect())
}

async fn stored(client: &AdminClient, what: &'static str) -> Result<Vec<(String, BucketSettings)>, ControlError> {
    catalog::all_pages(client, what, |after| typed!(CatalogRequest::Settings { after }), |(name, _)| name.clone()).await
}

/// Returns the present settings of a bucket.
async fn present(Named { target, name }: &Named, what: &'static str) -> Result<BucketSettings, ControlError> {
    let found = stored(&target.client()?, what).await?.into_iter().find(|(bucket, _)| bucket == name);
    Ok(found.map(|(_, settings)| settings).unwrap_or_default())
}

/// Runs one of the commands.
pub(super) async fn run(command: &SettingsCommand) -> Result<(), ControlError> {
    match command {
        SettingsCommand::AllowAnonymous(arguments) => {
            let bucket = &arguments.bucket;
            let reads = arguments.apply(present(bucket, SET_ANONYMOUS).await?.anonymous).ok_or_else(|| {
                ControlError::failed(format!("s3://{} allows no anonymous reads yet", bucket.name), "give --user")
            })?;
            set_anonymous(bucket, Some(reads.clone())).await?;
            let (name, allowed) = (&bucket.name, AnonymousView::of(reads).text());
            output::line(format!("s3://{name} allows {allowed}, as far as modes and ACLs let that user read"));
        }
        SettingsCommand::DenyAnonymous(bucket) => {
            set_anonymous(bucket, None).await?;
            output::line(format!("the gateways refuse anonymous reads of s3://{} within 2 seconds", bucket.name));
        }
        SettingsCommand::AllowExpiry { bucket, day_seconds, consent } => {
            let before = present(bucket, SET_EXPIRY).await?;
            let day_s = day_seconds.or(before.day_s).unwrap_or(DAY_SECONDS);
            if before.lifecycle.is_some() && before.day_s.is_some_and(|before| day_s < before) {
                consent.require(format!("the shorter day makes the rules of s3://{} delete sooner", bucket.name))?;
            }
            set_expiry(bucket, Some(day_s)).await?;
            let (name, day) = (&bucket.name, day_text(day_s));
            output::line(format!("s3://{name} allows lifecycle rules{day}; they also delete the files of mounts"));
        }
        SettingsCommand::DenyExpiry(bucket) => {
            set_expiry(bucket, None).await?;
            output::line(format!("s3://{} has no lifecycle rules, and refuses new ones", bucket.name));
        }
    }
    Ok(())
}

async fn set_anonymous(Named { target, name }: &Named, anonymous: Option<AnonymousReads>) -> Result<(), ControlError> {
    let request = typed!(CatalogRequest::SetAnonymous { bucket: name.clone(), anonymous });
    target.client()?.request(SET_ANONYMOUS, &request).await
}

async fn set_expiry(Named { target, name }: &Named, day_s: Option<u32>) -> Result<(), ControlError> {
    let request = typed!(CatalogRequest::SetExpiry { bucket: name.clone(), day_s });
    target.client()?.request(SET_EXPIRY, &request).await
}
