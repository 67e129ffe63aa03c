//! `cairnctl token …`: manages tokens, the one-line secrets with which machines join the cluster.

use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::TokenId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::catalog::CatalogRequest;
use cairn_proto::protocol::join_token::{JoinToken, TokenError};
use cairn_proto::protocol::joining::TokenStatus;
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use cairn_runtime::unit::Unit;
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

use super::rights::parse_users;
use crate::admin::{AdminClient, RETRY_DELAY, catalog, path_bytes, repeat};
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::{Listing, Target};

const CREATE: &str = "create a token";
/// The number of uses and the lifetime in hours of each token that `cluster create` prints.
const INITIAL_TOKEN_LIMITS: (u32, u32) = (100, 24);
/// How long to wait for a new cluster to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// `cairnctl token …`
#[derive(Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token.
    ///
    /// Anyone who has the token can join the cluster with `cairnctl join`, but cannot use it for anything else.
    #[command(after_help = examples(&[
        ("Let three more servers join", "cairnctl token create --for server --uses 3"),
        ("Let one client read one directory", "cairnctl token create --for mount --folder /teams/one --read-only"),
        ("Let the CSI driver join", "cairnctl token create --for mount --folder /volumes --manage --uses 100"),
        ("Let two machines join as S3 gateways", "cairnctl token create --for gateway --uses 2"),
    ]))]
    Create(CreateArguments),
    /// List the tokens that can still be used.
    #[command(after_help = examples(&[("List the tokens with their identifiers", "cairnctl token list")]))]
    List(Listing),
    /// Remove a token, so that no more machines can join with it.
    #[command(after_help = examples(&[
        ("Remove a token by its identifier", "cairnctl token remove 3f2b8c1e-5d47-4a90-b6e3-0c9a71d4e825"),
    ]))]
    Remove {
        #[command(flatten)]
        target: Target,
        /// The token's identifier, as shown by `cairnctl token list`, or the token itself.
        #[arg(value_parser = parse_identifier)]
        token: TokenId,
    },
}

/// The role of the machines that join with a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TokenRole {
    /// A chunk server. The machine also runs a metadata server if the cluster has fewer than three metadata servers.
    Server,
    /// A metadata server.
    Metadata,
    /// A chunk server.
    Chunk,
    /// A client, which mounts the file system.
    Mount,
    /// An S3 gateway, which is a client that can read the secrets of access keys.
    Gateway,
    /// An administrator.
    Admin,
}

impl TokenRole {
    fn roles(self) -> Vec<Role> {
        match self {
            Self::Server => vec![Role::Metadata, Role::Chunk],
            Self::Metadata => vec![Role::Metadata],
            Self::Chunk => vec![Role::Chunk],
            Self::Mount | Self::Gateway => vec![Role::Mount],
            Self::Admin => vec![Role::Admin],
        }
    }
}

/// `cairnctl token create`
#[derive(Args)]
pub(crate) struct CreateArguments {
    #[command(flatten)]
    target: Target,
    /// The role of the machines that join with the token.
    #[arg(long = "for", value_name = "ROLE")]
    programs: TokenRole,
    /// The number of machines that may join with the token.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    uses: u32,
    /// The number of hours until the token expires.
    #[arg(long, default_value_t = 24, value_parser = Unit::Hours.parser::<u32>(1..=1_000_000), value_name = "N")]
    hours: u32,
    /// The directory that the clients see as their root, given as a path on a mount or from the cluster's root.
    #[arg(long, value_name = "PATH", default_value = "/", help_heading = "Restrictions for clients")]
    folder: ClusterPath,
    /// Allow the clients only read access.
    #[arg(long, help_heading = "Restrictions for clients")]
    read_only: bool,
    /// Give root on the clients' machines no special privileges. Files that root creates belong to the user `nobody`.
    #[arg(long, help_heading = "Restrictions for clients")]
    squash_root: bool,
    /// The range of user and group IDs that the clients may use. Other IDs are mapped to `nobody` [default: all IDs]
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_users, conflicts_with = "squash_root")]
    #[arg(help_heading = "Restrictions for clients")]
    users: Option<(u32, u32)>,
    /// Let the clients set quotas and create snapshots on the directories below their root. This requires `--for
    /// mount`.
    #[arg(long, conflicts_with_all = ["read_only", "squash_root", "users"])]
    manage: bool,
}

#[derive(Serialize)]
struct TokenView {
    token: String,
    /// Each role is "metadata", "chunk", "mount" or "admin".
    roles: Vec<&'static str>,
    uses: u32,
    /// The last second in which the token is valid, in seconds since 1970.
    until_s: i64,
    /// The root directory for clients, or null if that directory was deleted.
    folder: Option<String>,
    read_only: bool,
    /// Whether the clients become S3 gateways.
    gateway: bool,
    /// Whether the clients may set quotas and create snapshots below their directory.
    manager: bool,
}

impl TokenView {
    fn of(status: TokenStatus, for_gateways: &[TokenId], for_managers: &[TokenId]) -> Self {
        Self {
            manager: for_managers.contains(&status.token),
            gateway: for_gateways.contains(&status.token),
            token: status.token.to_string(),
            roles: status.terms.roles.iter().map(|role| role.as_str()).collect(),
            uses: status.terms.uses,
            until_s: status.terms.until.seconds,
            folder: status.path.as_deref().map(output::directory_text),
            read_only: status.terms.grant.read_only,
        }
    }

    fn text(&self) -> String {
        let until = Timestamp { seconds: self.until_s, nanos: 0 };
        let roles = if self.gateway { "gateway".to_owned() } else { self.roles.join(" and ") };
        let mut text = format!("{}  {roles}  {} left, until {until}", self.token, self.uses);
        if self.roles.contains(&Role::Mount.as_str()) {
            let folder = self.folder.as_deref().unwrap_or("(deleted directory)");
            text.push_str(&format!("  {}{}", Printable(folder), if self.read_only { "  read-only" } else { "" }));
        }
        if self.manager {
            text.push_str("  manages quotas and snapshots");
        }
        text
    }
}

/// Runs a `token` command.
pub(crate) async fn run(command: &TokenCommand) -> Result<(), ControlError> {
    match command {
        TokenCommand::Create(arguments) => {
            let CreateArguments { uses, read_only, programs, .. } = *arguments;
            let users = arguments.users.unwrap_or((u32::from(arguments.squash_root), u32::MAX));
            let valid_s = arguments.hours * 3600;
            let client = arguments.target.client()?;
            let folder =
                path_bytes(&arguments.folder.resolve(Scope::Administrator(&client), Reading::Directory).await?);
            let message = match programs {
                TokenRole::Mount if arguments.manage => {
                    typed!(AdminRequest::CreateManagerToken { uses, valid_s, folder })
                }
                _ if arguments.manage => {
                    let reason = "only a client can be a manager: omit the option, or use `--for mount`".to_owned();
                    return Err(ControlError::NoEffect { option: "--manage", reason });
                }
                TokenRole::Gateway => {
                    typed!(CatalogRequest::CreateToken { uses, valid_s, folder, read_only, users })
                }
                _ => typed!(AdminRequest::CreateToken {
                    roles: programs.roles(),
                    uses,
                    valid_s,
                    folder,
                    read_only,
                    users
                }),
            };
            output::line(client.request(CREATE, &message).await?);
            Ok(())
        }
        TokenCommand::List(Listing { target, json }) => {
            let (client, what) = (target.client()?, "list tokens");
            let (all, managers) = (typed!(AdminRequest::Tokens), typed!(AdminRequest::ManagerTokens));
            let (all, catalog, managers) =
                tokio::join!(client.request(what, &all), catalog::summary(&client), client.request(what, &managers));
            let (all, gateways, managers) = (all?, catalog?.tokens, managers?);
            let tokens = Vec::from_iter(all.into_iter().map(|token| TokenView::of(token, &gateways, &managers)));
            output::write_list(&tokens, *json, TokenView::text);
            Ok(())
        }
        TokenCommand::Remove { target, token } => {
            target.client()?.request("remove the token", &typed!(AdminRequest::RemoveToken { token: *token })).await?;
            output::line("the token can no longer be used to join the cluster");
            Ok(())
        }
    }
}

fn parse_identifier(text: &str) -> Result<TokenId, String> {
    text.parse().or_else(|_| match text.parse::<JoinToken>() {
        Ok(token) => Ok(token.secret.id()),
        Err(TokenError::NoPrefix | TokenError::Empty) => {
            Err("expected an identifier from `cairnctl token list`".to_owned())
        }
        Err(error) => Err(error.to_string()),
    })
}

/// Creates a token for a new cluster as soon as the cluster has a leader.
pub(crate) async fn first(client: &AdminClient, programs: TokenRole) -> Result<JoinToken, ControlError> {
    let (uses, hours) = INITIAL_TOKEN_LIMITS;
    let (roles, folder, users) = (programs.roles(), b"/".to_vec(), (0, u32::MAX));
    let message =
        typed!(AdminRequest::CreateToken { roles, uses, valid_s: hours * 3600, folder, read_only: false, users });
    repeat(LEADER_TIMEOUT, RETRY_DELAY, || client.request(CREATE, &message), Result::is_err).await
}
