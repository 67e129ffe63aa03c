//! The entry point of `cairn-mount`. The implementation is in the library.

use std::process::ExitCode;

use cairn_mount::allocator::Allocator;
use cairn_runtime::{exit, program_version};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    program_version::set_commit(program_version::commit_id!());
    exit::without_handlers(cairn_mount::program::main)
}
