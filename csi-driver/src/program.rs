//! `cairn-csi` runs one role of the CSI driver until the process receives a signal to stop.
//!
//! Exit status 1 means that the command failed. Exit status 78 means that the configuration is invalid.

use std::process::ExitCode;

use cairn_net::exit_status;
use cairn_net::transport::quic::close_before_exit;
use cairn_runtime::telemetry;
use clap::Parser;

use crate::arguments::Arguments;
use crate::commands;

/// The driver mostly waits. Two threads keep one long computation from delaying everything else.
const THREADS: usize = 2;

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    let command = Arguments::parse().command;
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = match runtime.worker_threads(THREADS).enable_all().thread_name("cairn-csi").build() {
        Ok(runtime) => runtime,
        Err(error) => {
            telemetry::print_error(format!("cairn-csi: cannot start threads: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let result = runtime.block_on(commands::run(command));
    runtime.block_on(close_before_exit());
    // Do not wait for calls that are still running. Their callers repeat them.
    runtime.shutdown_background();
    let Err(error) = result else { return ExitCode::SUCCESS };
    telemetry::print_error(format!("cairn-csi: {error}"));
    if error.is_configuration_error() { ExitCode::from(exit_status::CONFIGURATION) } else { ExitCode::FAILURE }
}
