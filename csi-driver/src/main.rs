//! The entry point of `cairn-csi`. The implementation is in the library.

use std::process::ExitCode;

use cairn_runtime::{exit, program_version};

fn main() -> ExitCode {
    program_version::set_commit(program_version::commit_id!());
    exit::without_handlers(cairn_csi::program::main)
}
