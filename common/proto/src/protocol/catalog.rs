//! The catalog of the S3 gateways: the access keys and the buckets. A gateway is a client whose certificate may read
//! the catalog. Administrators and gateways send different requests.

use std::fmt;
use std::net::IpAddr;

use data_encoding::{BASE32_NOPAD, HEXLOWER};
use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::ids::{InodeId, SessionId, TokenId};
use crate::name::Name;
use crate::protocol::access::Grant;
use crate::protocol::join_token::JoinToken;

/// The maximum number of access keys in a cluster. All keys must fit into one message.
pub const MAX_ACCESS_KEYS: u64 = 10_000;
/// The maximum number of buckets in a cluster. All buckets must fit into one message.
pub const MAX_BUCKETS: u64 = 10_000;
/// The maximum number of supplementary groups of an access key.
pub const MAX_GROUPS: usize = 32;
/// The maximum number of prefixes that a bucket opens to anonymous readers.
pub const MAX_ANONYMOUS_PREFIXES: usize = 32;
/// The length of the longest such prefix, in bytes. No key is longer.
pub const MAX_PREFIX_BYTES: usize = 1024;
/// The size of the largest stored form of a bucket's lifecycle rules, in bytes.
pub const MAX_LIFECYCLE_BYTES: usize = 128 << 10;
/// The length of a day in lifecycle rules, in seconds, unless an administrator shortens it for a test.
pub const DAY_SECONDS: u32 = 86_400;
/// The length of an access key's ID.
const ID_BYTES: usize = 20;
/// The length of an access key's secret.
const SECRET_BYTES: usize = 40;

/// The ID and the secret with which an S3 client signs its requests.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The ID, which is sent with every request.
    pub id: String,
    /// The secret.
    pub secret: String,
}

impl Credentials {
    /// Generates credentials. They consist of letters and digits, so they need no quoting in a shell or a URL.
    pub fn random() -> Self {
        let id = format!("CAIR{}", BASE32_NOPAD.encode(&rand::random::<[u8; 10]>()));
        Self { id, secret: HEXLOWER.encode(&rand::random::<[u8; SECRET_BYTES / 2]>()) }
    }

    /// Returns whether the ID and the secret have the lengths and the characters of generated credentials.
    pub fn are_well_formed(&self) -> bool {
        let fits = |text: &str, length| text.len() == length && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
        fits(&self.id, ID_BYTES) && fits(&self.secret, SECRET_BYTES)
    }
}

impl fmt::Debug for Credentials {
    /// Omits the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The user on whose behalf the requests of an access key run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUser {
    /// The user ID.
    pub uid: u32,
    /// The group ID of new files.
    pub gid: u32,
    /// The supplementary groups, at most [`MAX_GROUPS`].
    pub groups: Vec<u32>,
    /// Whether all changes are refused.
    pub read_only: bool,
}

impl KeyUser {
    /// Returns whether a grant allows everything that this user may do. The directories are not compared.
    pub fn is_within(&self, grant: &Grant) -> bool {
        let mut ids = [&self.uid, &self.gid].into_iter().chain(&self.groups);
        (self.read_only || !grant.read_only) && ids.all(|id| grant.speaks_for(*id))
    }
}

/// An access key, including its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// The ID and the secret.
    pub credentials: Credentials,
    /// The user.
    pub user: KeyUser,
    /// The key can use the buckets at and below this directory.
    pub folder: InodeId,
}

/// A name under which gateways serve a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// The name.
    pub name: String,
    /// The directory. It belongs to no other bucket, and removing it removes the bucket.
    pub directory: InodeId,
    /// When the bucket was added.
    pub created: Timestamp,
}

/// Whether an access key may create buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketCreation {
    /// The key may create buckets, unless it is read-only.
    #[default]
    Allowed,
    /// The key creates no buckets.
    Refused,
    /// The key may create buckets, and they allow expiry from the start.
    WithExpiry {
        /// As in [`BucketSettings`].
        day_s: u32,
    },
}

/// What requests without a signature may read in a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnonymousReads {
    /// The user as whom they run, who is read-only.
    pub user: KeyUser,
    /// A key must begin with one of these. The empty prefix opens the whole bucket.
    pub prefixes: Vec<String>,
    /// Whether they may also list these keys.
    pub may_list: bool,
}

/// The lifecycle rules of a bucket.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecycleRules {
    /// The ID of the access key that set the rules. They run with its permissions, and only while it exists.
    pub key: String,
    /// The rules, in a form that only gateways interpret, of at most [`MAX_LIFECYCLE_BYTES`].
    pub rules: String,
}

impl fmt::Debug for LifecycleRules {
    /// Omits the rules, which may be long.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LifecycleRules").field("key", &self.key).finish_non_exhaustive()
    }
}

/// The settings of a bucket that no mount can read or change. They end with the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketSettings {
    /// What anonymous readers may do, if anything.
    pub anonymous: Option<AnonymousReads>,
    /// The length of a day in seconds, if an administrator has allowed expiry.
    pub day_s: Option<u32>,
    /// The lifecycle rules. They exist only while expiry is allowed.
    pub lifecycle: Option<LifecycleRules>,
}

/// Identifies one state of a bucket's settings. The time tells apart the numbers that a restored cluster uses again.
pub type SettingsRevision = (u64, Timestamp);
/// The version of the access keys, and the keys.
pub type KeyList = (u64, Vec<(AccessKey, BucketCreation)>);
/// The version of the buckets, and the buckets. Each bucket that has settings comes with their revision.
pub type BucketList = (u64, Vec<(Bucket, Option<SettingsRevision>)>);

/// Checks a bucket name against the rules of S3. The error states the rules.
pub fn check_bucket_name(name: &str) -> Result<(), String> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_valid = (3..=63).contains(&name.len())
        && name.chars().all(|c| is_plain(c) || matches!(c, '-' | '.'))
        && name.starts_with(is_plain)
        && name.ends_with(is_plain)
        && !name.contains("..")
        && !name.starts_with("xn--")
        && name.parse::<IpAddr>().is_err();
    let rules = "a bucket name has 3 to 63 lowercase letters, digits, `-` or `.`, and begins and ends with a letter or \
                 a digit; it must not contain `..`, begin with `xn--` or be an IP address";
    if is_valid { Ok(()) } else { Err(rules.to_owned()) }
}

/// A request from a gateway. A directory outside the gateway's grant is treated as if it did not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GatewayRequest {
    /// Fetches the parts of the catalog that differ from the sender's copy. The read is linearizable.
    FetchAll {
        /// The version of the sender's keys, if it has any.
        keys: Option<u64>,
        /// The version of the sender's buckets, if it has any.
        buckets: Option<u64>,
    },
    /// Fetches the settings of a directory's bucket, without anonymous reads whose user exceeds the sender's grant.
    Settings {
        /// The directory.
        directory: InodeId,
    },
    /// Adds a bucket on behalf of an access key, unless the name already refers to this directory. The error is `Exists`
    /// if the name or the directory belongs to another bucket, or if the directory is not empty. It is `NotFound` if
    /// there is no such directory, `NoSpace` if the cluster has [`MAX_BUCKETS`], and `AccessDenied` if the key may not
    /// do this.
    CreateBucket {
        /// The name.
        name: String,
        /// The directory.
        directory: InodeId,
        /// The ID of the access key.
        key: String,
    },
    /// Replaces or removes the lifecycle rules of a directory's bucket. The error is `NotFound` if there is no such
    /// bucket, `NotPermitted` if it does not allow expiry, and `AccessDenied` if the rules' key may not change it.
    SetLifecycle {
        /// The directory.
        directory: InodeId,
        /// The new rules.
        lifecycle: Option<LifecycleRules>,
    },
    /// Returns when a file last got a new key because a directory on its path was renamed. If that time was not
    /// recorded, the result is the latest possible one. The error is `NotFound` if the sender cannot reach such a file.
    LastMove {
        /// The directory of the bucket.
        directory: InodeId,
        /// The names that lead from there to the file.
        path: Vec<Name>,
    },
    /// Returns a timestamp plus the time that has really passed after it, but at most the cluster's time. Expiry goes
    /// by the result, so that a clock that jumps ahead deletes nothing early.
    SteadyTime {
        /// The timestamp.
        since: Timestamp,
    },
}

crate::requests! {
    GatewayRequest => GatewayReply;
    FetchAll -> (Option<KeyList>, Option<BucketList>): { WholeCatalog { keys, buckets } => (keys, buckets) }
    Settings -> BucketSettings: { Settings(settings) => *settings }
    CreateBucket | SetLifecycle -> (): { Done => () }
    LastMove -> Option<Timestamp>: { LastMove(time) => time }
    SteadyTime -> Timestamp: { SteadyTime(time) => time }
}

/// The response to a [`GatewayRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GatewayReply {
    /// The request succeeded and has no result.
    Done,
    /// The parts of the catalog that have changed, each with its version.
    WholeCatalog {
        /// The keys that allow nothing beyond the gateway's grant. The gateway could use the secret of any other key to
        /// exceed its grant through another gateway.
        keys: Option<KeyList>,
        /// The buckets within the gateway's grant, sorted by name.
        buckets: Option<BucketList>,
    },
    /// The settings of a bucket, which are empty if there is no such bucket.
    Settings(Box<BucketSettings>),
    /// The time, or `None` if the file has not moved with a directory.
    LastMove(Option<Timestamp>),
    /// The time that decides whether something has expired.
    SteadyTime(Timestamp),
}

/// A request from an administrator. Paths are slash-separated, and start at the root of the file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogRequest {
    /// Creates an access key. The sender chooses the credentials, so that a retry is recognized.
    CreateKey {
        /// The name by which administrators refer to the key.
        name: String,
        /// The ID and the secret.
        credentials: Credentials,
        /// The user.
        user: KeyUser,
        /// The path of the key's directory.
        folder: Vec<u8>,
        /// Whether the key may create buckets.
        creation: BucketCreation,
    },
    /// Removes the access key with this name.
    RemoveKey(String),
    /// Lists a page of the access keys, sorted by name. Response: `Keys`, which is empty after the last page.
    Keys {
        /// The last name of the previous page, or the empty string.
        after: String,
    },
    /// Makes an existing directory a bucket.
    AddBucket {
        /// The name of the bucket.
        name: String,
        /// The path of the directory.
        path: Vec<u8>,
    },
    /// Removes the bucket with this name. Its directory remains.
    RemoveBucket(String),
    /// Lists a page of the buckets, sorted by name. Response: `Buckets`, which is empty after the last page.
    Buckets {
        /// The last name of the previous page, or the empty string.
        after: String,
    },
    /// Makes the client certificate with this name a gateway. Every later change of its grant withdraws the right.
    AppointGateway(String),
    /// Creates a token for clients that become gateways when they join.
    CreateToken {
        /// As in `AdminRequest::CreateToken`.
        uses: u32,
        /// As in `AdminRequest::CreateToken`.
        valid_s: u32,
        /// As in `AdminRequest::CreateToken`.
        folder: Vec<u8>,
        /// As in `AdminRequest::CreateToken`.
        read_only: bool,
        /// As in `AdminRequest::CreateToken`.
        users: (u32, u32),
    },
    /// Returns the gateways and the size of the catalog.
    Summary,
    /// Returns the IDs of the access keys whose [`BucketCreation`] is not the default.
    KeyCreations,
    /// Replaces or ends the anonymous reads of a bucket.
    SetAnonymous {
        /// The name of the bucket.
        bucket: String,
        /// What anonymous readers may do.
        anonymous: Option<AnonymousReads>,
    },
    /// Allows expiry for a bucket, or forbids it and removes the bucket's lifecycle rules.
    SetExpiry {
        /// The name of the bucket.
        bucket: String,
        /// As in [`BucketSettings`].
        day_s: Option<u32>,
    },
    /// Lists a page of the buckets that have settings, sorted by name. The page after the last one is empty.
    Settings {
        /// The last name of the previous page, or the empty string.
        after: String,
    },
}

/// The response to a [`CatalogRequest`]. It never contains the secret of an access key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogReply {
    /// The request succeeded and has no result.
    Done,
    /// A page of access keys.
    Keys(Vec<KeyStatus>),
    /// A page of buckets, each with the path of its directory. The path is `None` if it is nested too deeply.
    Buckets(Vec<(Bucket, Option<Vec<u8>>)>),
    /// The new token.
    Token(Box<JoinToken>),
    /// The gateways and the size of the catalog.
    Summary(CatalogSummary),
    /// The IDs of access keys, and whether each may create buckets.
    KeyCreations(Vec<(String, BucketCreation)>),
    /// A page of bucket names, each with its settings.
    Settings(Vec<(String, BucketSettings)>),
}

/// An access key, as reported to an administrator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyStatus {
    /// The name.
    pub name: String,
    /// The ID.
    pub id: String,
    /// The user.
    pub user: KeyUser,
    /// The path of the key's directory, or `None` if the directory no longer exists.
    pub path: Option<Vec<u8>>,
    /// When the key was created.
    pub created: Timestamp,
}

/// The gateways and the size of the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogSummary {
    /// The number of access keys.
    pub keys: u64,
    /// The number of buckets.
    pub buckets: u64,
    /// The names in the certificates of the gateways.
    pub certificates: Vec<String>,
    /// The sessions that these certificates have opened.
    pub sessions: Vec<SessionId>,
    /// The tokens with which gateways join.
    pub tokens: Vec<TokenId>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn generated_credentials_are_well_formed_and_their_secret_is_not_logged() {
        let credentials = Credentials::random();
        assert!(credentials.are_well_formed());
        assert_ne!(credentials, Credentials::random());
        assert!(!format!("{credentials:?}").contains(&credentials.secret));
        for secret in ["a".repeat(39), "a".repeat(41), " ".repeat(40)] {
            assert!(!Credentials { secret, ..credentials.clone() }.are_well_formed());
        }
    }

    #[test]
    fn bucket_names_follow_the_rules_of_s3() {
        for good in ["abc", "a-b.9", "1.2.3", &"a".repeat(63)] {
            assert_eq!(check_bucket_name(good), Ok(()), "{good}");
        }
        for bad in ["ab", "Abc", "a_c", "-ab", "ab.", "a..b", "a/b", "xn--a", "1.2.3.4", &"a".repeat(64)] {
            assert!(check_bucket_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_largest_catalog_fits_into_a_message() {
        let user = KeyUser { uid: u32::MAX, gid: u32::MAX, groups: vec![u32::MAX; MAX_GROUPS], read_only: true };
        let key = AccessKey { credentials: Credentials::random(), user, folder: InodeId(u64::MAX) };
        let created = Timestamp { seconds: i64::MAX, nanos: 999_999_999 };
        let bucket = Bucket { name: "a".repeat(63), directory: InodeId(u64::MAX), created };
        let (key, bucket) =
            ((key, BucketCreation::WithExpiry { day_s: u32::MAX }), (bucket, Some((u64::MAX, created))));
        let reply = GatewayReply::WholeCatalog {
            keys: Some((u64::MAX, vec![key; MAX_ACCESS_KEYS as usize])),
            buckets: Some((u64::MAX, vec![bucket; MAX_BUCKETS as usize])),
        };
        assert_eq!(codec::decode::<GatewayReply>(&codec::encode(&reply).unwrap()).unwrap(), reply);
    }
}
