//! The entry point of `cairnctl`. The implementation is in the library.

use std::process::ExitCode;

use cairn_runtime::{exit, program_version};

fn main() -> anyhow::Result<ExitCode> {
    program_version::set_commit(program_version::commit_id!());
    exit::without_handlers(cairn_control::run)
}
