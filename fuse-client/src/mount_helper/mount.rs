//! Implements `mount -t cairn`, which starts `cairn-mount` in the background and returns when the mount is ready.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_proto::printable::PrintableLines;
use cairn_runtime::config::{self, ConfigError};
use cairn_runtime::telemetry;
use clap::Parser;

use super::log_target::LogTarget;
use super::options::Options;
use super::source::Source;
use super::{Failure, enter, original_options, remount};
use crate::arguments::Arguments;
use crate::{background, protected_directory};

/// Mounts a Cairn cluster. mount(8) runs this helper for the file system type cairn
#[derive(Debug, Parser)]
#[command(version = cairn_runtime::program_version::text())]
pub(super) struct MountCall {
    /// What to mount, as NAME:/DIRECTORY. NAME selects the configuration file /etc/cairn/NAME.toml, and can be replaced
    /// by the path of a configuration file
    source: String,
    /// The empty directory to mount on
    directory: PathBuf,
    /// Set comma-separated mount options: those of mount(8), and flags of cairn-mount without the leading dashes
    #[arg(short)]
    options: Vec<String>,
    /// Ignore unknown options
    #[arg(short)]
    sloppy: bool,
    /// Check the arguments, but do not mount
    #[arg(short)]
    fake: bool,
    /// Print what was mounted, the client's process ID and the location of its log
    #[arg(short)]
    verbose: bool,
    /// Accepted for compatibility and ignored, because Cairn does not write /etc/mtab
    #[arg(short)]
    no_table: bool,
    /// Mount in the mount namespace that this file refers to
    #[arg(short = 'N')]
    namespace: Option<PathBuf>,
    /// The file system type that mount(8) passes on. It is ignored
    #[arg(short = 't')]
    kind: Option<String>,
}

pub(super) fn mount(call: MountCall) -> Result<(), Failure> {
    let mut options = Options::parse(&call.options, call.sloppy).map_err(Failure::Call)?;
    options.add_omitted(&original_options::read(&call.source, &call.directory));
    enter(call.namespace.as_deref())?;
    if options.remounts {
        return if call.fake { Ok(()) } else { remount::remount(&call.directory, &options) };
    }
    if !call.fake
        && rustix::process::geteuid().is_root()
        && let Err(error) = protected_directory::protect_if_in_fstab(&call.directory)
        // The client itself reports a missing mount point.
        && error.kind() != io::ErrorKind::NotFound
    {
        let warning = format!("{} stays writable while nothing is mounted: {error}", call.directory.display());
        telemetry::print_warning(format!("mount.cairn: {warning}"));
    }
    let source = Source::parse(&call.source).map_err(Failure::Call)?;
    let config = config::load(&source.config).map_err(|error| {
        Failure::Mount(match error {
            ConfigError::Read { file, source } => format!(
                "cannot read {}: {source}; use NAME:/ for the configuration file /etc/cairn/NAME.toml, or specify the \
                 path of the file",
                file.display()
            ),
            error => error.to_string(),
        })
    })?;
    let point = std::path::absolute(&call.directory).map_err(|error| Failure::Mount(error.to_string()))?;
    let flags = flags(&call.source, &source, &options, &point);
    if let Err(error) = Arguments::from_line(&[&[OsString::from("cairn-mount")][..], &flags[..]].concat()) {
        let text = error.to_string();
        let first = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
        return Err(Failure::Call(format!("{}: an option has an invalid value: {first}", call.directory.display())));
    }
    if call.fake {
        return Ok(());
    }
    let program = std::env::current_exe()
        .map_err(|error| Failure::Mount(format!("cannot determine the path of this executable: {error}")))?;
    let mut command = Command::new(program);
    command.arg0("cairn-mount").args(flags);
    let log = LogTarget::open(options.log.as_deref(), &config.name).map_err(Failure::Mount)?;
    if let Some(stream) = &log.journal_stream {
        command.env(telemetry::JOURNAL_STREAM, stream);
    }
    let process = background::start(command, log.end, &log.shown).map_err(Failure::Mount)?;
    if call.verbose {
        let (source, point) = (&call.source, point.display());
        let text = format!("mount.cairn: {source} mounted on {point} by process {process}; its log: {}\n", log.shown);
        // The mount has succeeded, even if this message cannot be written.
        let _ = io::stdout().write_all(PrintableLines(text).to_string().as_bytes());
    }
    Ok(())
}

/// Returns the command line for the client.
fn flags(shown: &str, source: &Source, options: &Options, point: &Path) -> Vec<OsString> {
    let mut flags: Vec<OsString> = vec![background::FLAG.into(), "--config".into(), source.config.clone().into()];
    flags.extend(["--source".into(), shown.into(), "--folder".into(), source.folder.clone().into()]);
    flags.extend(options.flags().into_iter().map(OsString::from));
    flags.extend(["--".into(), point.into()]);
    flags
}
