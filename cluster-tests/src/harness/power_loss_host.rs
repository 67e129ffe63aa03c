//! The power-loss layer under the data folders of a cluster, in a process of its own that ends with
//! the test, whatever becomes of it.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::programs::program;
use super::wait::wait_until;
use crate::power_loss::{Control, Loss};

/// A running power-loss layer.
pub struct PowerLossHost {
    process: Child,
    /// Injects faults.
    pub control: Control,
}

impl PowerLossHost {
    /// Puts the layer on each of the folders `data/NAME`; what they hold lies in `backing/NAME`.
    pub fn start(data: &Path, backing: &Path, names: &[&str]) -> Self {
        let socket = backing.join("control");
        fs::create_dir_all(backing).expect("backing folder");
        let mut command = Command::new(program("cairn-power-loss"));
        command.arg("mount").arg("--control").arg(&socket);
        for name in names {
            let (behind, target) = (backing.join(name), data.join(name));
            fs::create_dir_all(&behind).expect("backing folder");
            fs::create_dir_all(&target).expect("data folder");
            command.arg("--layer").arg(format!("{}={}", behind.display(), target.display()));
        }
        let process = command.stdin(Stdio::piped()).spawn().expect("cairn-power-loss starts");
        wait_until("the power-loss layer", Duration::from_secs(60), || socket.exists());
        Self { process, control: Control::new(&socket) }
    }

    /// Returns the ID of the process that serves the layer.
    pub fn pid(&self) -> i32 {
        self.process.id() as i32
    }

    /// The power goes; every process on it should be dead.
    pub fn lose_power(&self, seed: u64) -> Loss {
        self.control.lose_power(seed).expect("the power-loss layer answers")
    }

    /// Ends the layer, and returns whether it has exited successfully.
    pub fn stop(&mut self) -> bool {
        // Waiting closes its standard input.
        self.process.wait().is_ok_and(|status| status.success())
    }
}

impl Drop for PowerLossHost {
    fn drop(&mut self) {
        self.stop();
    }
}
