//! `cairnctl token …`: one-line keys with which machines join the cluster.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use cairn_common::clock::Timestamp;
use cairn_common::identity::{JoinToken, TokenError};
use cairn_common::ids::TokenId;
use cairn_common::printable::Printable;
use cairn_common::protocol::Role;
use cairn_common::protocol::admin::{AdminReply, AdminRequest};
use cairn_common::protocol::joining::TokenStatus;
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

use crate::admin_client::AdminClient;
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

const CREATE: &str = "make a token";
/// Machines that may join with a token of `cluster create`, and how long it can be used, in hours.
const FIRST: (u32, u32) = (100, 24);
/// A new cluster has a leader within this.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(500);

/// `cairnctl token …`
#[derive(Subcommand)]
pub(crate) enum TokenCommand {
    /// Make a token. Whoever has it can join the cluster with `cairnctl join`, and do nothing else with it.
    Create(CreateArguments),
    /// List the tokens that can still be used.
    List {
        #[command(flatten)]
        target: Target,
        /// For programs.
        #[arg(long)]
        json: bool,
    },
    /// Have nobody join with a token any more.
    Remove {
        #[command(flatten)]
        target: Target,
        /// The token's identifier, as `list` shows it, or the token itself.
        #[arg(value_parser = parse_identifier)]
        token: TokenId,
    },
}

/// What machines become that join with a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Programs {
    /// A chunk server, and a metadata server as long as there are fewer than three.
    Server,
    /// A metadata server.
    Metadata,
    /// A chunk server.
    Chunk,
    /// A mount.
    Mount,
    /// An administrator.
    Admin,
}

impl Programs {
    fn roles(self) -> Vec<Role> {
        match self {
            Self::Server => vec![Role::Metadata, Role::Chunk],
            Self::Metadata => vec![Role::Metadata],
            Self::Chunk => vec![Role::Chunk],
            Self::Mount => vec![Role::Mount],
            Self::Admin => vec![Role::Admin],
        }
    }
}

/// `cairnctl token create`
#[derive(Args)]
pub(crate) struct CreateArguments {
    #[command(flatten)]
    target: Target,
    /// What machines become that join with it.
    #[arg(long = "for", alias = "role", value_name = "WHAT")]
    programs: Programs,
    /// How many machines may join with it.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    uses: u32,
    /// How many hours it can be used.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    hours: u32,
    /// The folder that mounts see as their root, counted from the root of the file system.
    #[arg(long, value_name = "PATH", default_value = "/")]
    folder: PathBuf,
    /// Mounts can change nothing.
    #[arg(long)]
    read_only: bool,
    /// Root of a mount's machine has no rights of root: what it makes is nobody's.
    #[arg(long)]
    squash_root: bool,
}

#[derive(Serialize)]
struct TokenView {
    token: String,
    /// "metadata", "chunk", "mount", "admin".
    roles: Vec<&'static str>,
    uses: u32,
    /// Last second, since 1970.
    until_s: i64,
    /// For mounts. Null: it is gone.
    folder: Option<String>,
    read_only: bool,
}

impl TokenView {
    fn of(status: TokenStatus) -> Self {
        Self {
            token: status.token.to_string(),
            roles: status.terms.roles.iter().map(|role| role.as_str()).collect(),
            uses: status.terms.uses,
            until_s: status.terms.until.seconds,
            folder: status.path.as_deref().map(output::folder_text),
            read_only: status.terms.grant.read_only,
        }
    }

    fn text(&self) -> String {
        let until = Timestamp { seconds: self.until_s, nanos: 0 };
        let mut text = format!("{}  {}  {} left, until {until}", self.token, self.roles.join(" and "), self.uses);
        if self.roles.contains(&Role::Mount.as_str()) {
            let folder = self.folder.as_deref().unwrap_or("a folder that is gone");
            text.push_str(&format!("  {}{}", Printable(folder), if self.read_only { "  read-only" } else { "" }));
        }
        text
    }
}

/// Runs a `token` command.
pub(crate) async fn run(command: &TokenCommand) -> Result<(), ControlError> {
    match command {
        TokenCommand::Create(arguments) => {
            let message = AdminRequest::CreateToken {
                roles: arguments.programs.roles(),
                uses: arguments.uses,
                valid_s: arguments.hours * 3600,
                folder: arguments.folder.as_os_str().as_encoded_bytes().to_vec(),
                read_only: arguments.read_only,
                users: (u32::from(arguments.squash_root), u32::MAX),
            };
            output::line(create(&arguments.target.client()?, &message).await?);
            Ok(())
        }
        TokenCommand::List { target, json } => {
            let what = "list tokens";
            let AdminReply::Tokens(tokens) = target.client()?.ask_leader(what, &AdminRequest::Tokens).await? else {
                return Err(ControlError::UnexpectedAnswer { what });
            };
            let tokens: Vec<TokenView> = tokens.into_iter().map(TokenView::of).collect();
            output::write_list(&tokens, *json, TokenView::text);
            Ok(())
        }
        TokenCommand::Remove { target, token } => {
            target.client()?.tell("remove the token", &AdminRequest::RemoveToken { token: *token }).await?;
            output::line("nobody can join with it any more");
            Ok(())
        }
    }
}

fn parse_identifier(text: &str) -> Result<TokenId, String> {
    text.parse().or_else(|_| match text.parse::<JoinToken>() {
        Ok(token) => Ok(token.secret.id()),
        Err(TokenError::NoPrefix | TokenError::Empty) => {
            Err("give an identifier from `cairnctl token list`".to_owned())
        }
        Err(error) => Err(error.to_string()),
    })
}

async fn create(client: &AdminClient, message: &AdminRequest) -> Result<String, ControlError> {
    match client.ask_leader(CREATE, message).await? {
        AdminReply::Token(token) => Ok(token.to_string()),
        _ => Err(ControlError::UnexpectedAnswer { what: CREATE }),
    }
}

/// A token of a cluster that has just been made, as soon as it has a leader.
pub(crate) async fn first(client: &AdminClient, programs: Programs) -> Result<String, ControlError> {
    let (begun, (uses, hours)) = (Instant::now(), FIRST);
    let (roles, folder, users) = (programs.roles(), b"/".to_vec(), (0, u32::MAX));
    let message = AdminRequest::CreateToken { roles, uses, valid_s: hours * 3600, folder, read_only: false, users };
    loop {
        match create(client, &message).await {
            Err(_) if begun.elapsed() < PATIENCE => tokio::time::sleep(PAUSE).await,
            created => return created,
        }
    }
}
