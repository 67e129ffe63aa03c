//! Writes the manual pages and the shell completions of all programs into a directory. They are generated from the
//! programs' command-line definitions: `cargo run --release -p cairn --example manual DIRECTORY`.

use std::fs::create_dir_all;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory, Parser};
use clap_complete::{Shell, generate_to};
use clap_mangen::Man;

/// The manual section for administration commands.
const SECTION: &str = "8";

/// Writes manual pages into DIRECTORY/man, and completions into DIRECTORY/bash, DIRECTORY/zsh and DIRECTORY/fish.
#[derive(Parser)]
struct Arguments {
    directory: PathBuf,
}

fn main() -> io::Result<()> {
    let directory = Arguments::parse().directory;
    let man = directory.join("man");
    create_dir_all(&man)?;
    let programs = [
        cairn_meta::arguments::Arguments::command(),
        cairn_chunk::arguments::Arguments::command(),
        cairn_mount::arguments::Arguments::command(),
        cairn_s3::arguments::Arguments::command(),
        cairn_control::command(),
    ];
    for program in programs {
        complete(&program, &directory)?;
        describe(program, &man)?;
    }
    // The helpers need no completions, because only mount(8) and umount(8) run them.
    cairn_mount::mount_helper::commands().into_iter().try_for_each(|helper| describe(helper, &man))
}

fn complete(program: &Command, directory: &Path) -> io::Result<()> {
    for (shell, name) in [(Shell::Bash, "bash"), (Shell::Zsh, "zsh"), (Shell::Fish, "fish")] {
        let directory = directory.join(name);
        create_dir_all(&directory)?;
        generate_to(shell, &mut program.clone(), program.get_name(), directory)?;
    }
    Ok(())
}

/// Writes a page for the command, and one for each of its subcommands.
fn describe(command: Command, directory: &Path) -> io::Result<()> {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        describe(subcommand.clone(), directory)?;
    }
    let source = format!("Cairn {}", env!("CARGO_PKG_VERSION"));
    Man::new(command).section(SECTION).source(source).manual("Cairn").generate_to(directory)?;
    Ok(())
}
