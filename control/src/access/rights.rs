//! The rights of a grant apart from its directory, and the options that change them.

use cairn_proto::protocol::access::Grant;
use clap::Args;

/// What a certificate may do in its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rights {
    pub(super) read_only: bool,
    pub(super) users: (u32, u32),
    pub(super) is_manager: bool,
    pub(super) is_gateway: bool,
}

/// The options of `cairnctl grant add` that change [`Rights`].
#[derive(Args)]
pub(super) struct Changes {
    /// Allow only read access.
    #[arg(long, help_heading = "Restrictions")]
    read_only: bool,
    /// Allow changes again.
    #[arg(long, conflicts_with = "read_only", help_heading = "Restrictions")]
    read_write: bool,
    /// Give root on the client's machine no special privileges. Files that root creates belong to the user `nobody`.
    #[arg(long, conflicts_with = "users", help_heading = "Restrictions")]
    squash_root: bool,
    /// Give root on the client's machine its privileges again.
    #[arg(long, conflicts_with_all = ["squash_root", "users"], help_heading = "Restrictions")]
    no_squash_root: bool,
    /// The range of user and group IDs that the client may use, or `all`. Other IDs are mapped to `nobody`. A range
    /// that begins with 0 includes root [default: unchanged]
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_users, help_heading = "Restrictions")]
    users: Option<(u32, u32)>,
    /// Let the client set quotas and create snapshots on the directories below its root, but not on the root itself.
    /// The right needs write access as root, and ends with it.
    #[arg(long, conflicts_with_all = ["read_only", "squash_root"])]
    manage: bool,
    /// Withdraw the right of --manage.
    #[arg(long, conflicts_with = "manage")]
    no_manage: bool,
    /// Let the certificate run an S3 gateway. It can then read the secrets of all access keys that allow nothing beyond
    /// this grant.
    #[arg(long)]
    gateway: bool,
    /// Withdraw the right of --gateway.
    #[arg(long, conflicts_with = "gateway")]
    no_gateway: bool,
}

impl Changes {
    /// Returns the changed rights, or why the options cannot be honored.
    pub(super) fn apply(&self, before: Rights) -> Result<Rights, &'static str> {
        let users = match self.users.unwrap_or(before.users) {
            (_, 0) if self.squash_root => return Err("root is its only user; give another range with --users"),
            (0, last) if self.squash_root => (1, last),
            (1, last) if self.no_squash_root => (0, last),
            (2.., _) if self.no_squash_root => {
                return Err("its range of users does not reach root; give --users with a range from 0, or `all`");
            }
            users => users,
        };
        let read_only = self.read_only || (before.read_only && !self.read_write);
        if self.manage && read_only {
            return Err("a manager needs write access; add --read-write");
        }
        if self.manage && users.0 != 0 {
            return Err("a manager needs root's privileges; give `--users all`");
        }
        let stays_manager = before.is_manager && !self.no_manage && !read_only && users.0 == 0;
        let is_gateway = self.gateway || (before.is_gateway && !self.no_gateway);
        Ok(Rights { read_only, users, is_manager: self.manage || stays_manager, is_gateway })
    }
}

/// Parses `FIRST-LAST` or `all`.
pub(super) fn parse_users(text: &str) -> Result<(u32, u32), String> {
    if text == "all" {
        return Ok(Grant::ALL.users);
    }
    let parsed = text.split_once('-').and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
    let range = parsed.filter(|(first, last)| first <= last);
    range.ok_or_else(|| "expected a range of user IDs, such as 1000-1999, or `all`".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    const GUEST: Rights = Rights { read_only: true, users: (1500, 1500), is_manager: false, is_gateway: true };
    const MANAGER: Rights = Rights { read_only: false, users: (0, 9), is_manager: true, is_gateway: false };

    fn apply(before: Rights, options: &str) -> Result<Rights, &'static str> {
        let command = Changes::augment_args(Command::new("add").no_binary_name(true));
        let matches = command.try_get_matches_from(options.split_whitespace()).unwrap();
        Changes::from_arg_matches(&matches).unwrap().apply(before)
    }

    #[test]
    fn an_option_changes_only_its_own_right() {
        let squashed = Rights { users: (1, 9), is_manager: false, ..MANAGER };
        for (before, options, after) in [
            (GUEST, "", GUEST),
            (GUEST, "--squash-root", GUEST),
            (GUEST, "--read-write", Rights { read_only: false, ..GUEST }),
            (GUEST, "--users all", Rights { users: (0, u32::MAX), ..GUEST }),
            (GUEST, "--no-gateway", Rights { is_gateway: false, ..GUEST }),
            (GUEST, "--manage --read-write --users 0-9 --no-gateway", MANAGER),
            (MANAGER, "--gateway", Rights { is_gateway: true, ..MANAGER }),
            (MANAGER, "--no-manage", Rights { is_manager: false, ..MANAGER }),
            (MANAGER, "--read-only", Rights { read_only: true, is_manager: false, ..MANAGER }),
            (MANAGER, "--squash-root", squashed),
            (squashed, "--no-squash-root", Rights { is_manager: false, ..MANAGER }),
        ] {
            assert_eq!(apply(before, options), Ok(after), "{options}");
        }
    }

    #[test]
    fn an_option_that_would_lift_another_restriction_is_refused() {
        for (before, options, remedy) in [
            (GUEST, "--manage", "--read-write"),
            (GUEST, "--manage --read-write", "--users all"),
            (GUEST, "--no-squash-root", "--users"),
            (Rights { users: (0, 0), ..GUEST }, "--squash-root", "--users"),
        ] {
            assert!(apply(before, options).unwrap_err().contains(remedy), "{options}");
        }
    }

    #[test]
    fn users_are_two_numbers() {
        assert_eq!(parse_users("1000-1999"), Ok((1000, 1999)));
        for wrong in ["1000", "2-1", "a-b", "1-2-3", "-1"] {
            assert!(parse_users(wrong).is_err(), "{wrong}");
        }
    }
}
