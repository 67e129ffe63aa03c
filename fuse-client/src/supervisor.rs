//! Implements `--supervise`: runs the client as a child process, holds the descriptors of its mount, and starts a
//! successor if the client dies.
//!
//! A service manager cannot do this alone. It notices a death only when all threads of the process have exited, but a
//! thread of a killed client can wait in the kernel until a successor serves the mount. It would also hold the
//! descriptors without a time limit.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use cairn_client::filesystem::shutdown::STORE_TIMEOUT;
use cairn_net::exit_status::CONFIGURATION;
use cairn_runtime::held_mount::{HeldMount, SUCCESSOR_TIMEOUT};
use cairn_runtime::mount_control::{self, Ending, Watch};
use cairn_runtime::mount_table::{self, Mount};
use cairn_runtime::supervision::{self, ClientProcess, SAVE_CHANGES, TAKE_OVER};
use cairn_runtime::{descriptor_store, service_notify};
use futures::future::OptionFuture;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use tokio::time::{Instant, sleep_until};

use crate::handover_socket;
use crate::own_command::OwnCommand;
use crate::signals::{Received, Signals};

/// The flag that starts a supervisor, and the flag that its clients get instead.
const SUPERVISE: &str = "--supervise";
const SUPERVISED: &str = "--supervised";
/// The interval between checks of whether a new client serves the mount.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before a successor that has failed is started again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A running supervisor.
pub struct Supervisor {
    command: OwnCommand,
    mount_point: PathBuf,
    /// The client's socket, if it was given or has been found.
    socket: Option<PathBuf>,
    /// Whether a successor may wait for the cluster for any length of time.
    is_hard: bool,
    signals: Signals,
    /// When this process was told to stop.
    stopping: Option<Instant>,
}

/// The result of starting a client.
enum Started {
    Serves(HeldMount, Watch),
    /// No client serves the mount, and the supervisor exits with this status.
    Failed(u8),
}

impl Supervisor {
    /// Creates a supervisor. Must be called inside a runtime.
    pub fn new(command: OwnCommand, mount_point: PathBuf, socket: Option<PathBuf>, is_hard: bool) -> io::Result<Self> {
        Ok(Self { command, mount_point, socket, is_hard, signals: Signals::new(true)?, stopping: None })
    }

    /// Supervises the mount until it ends, and returns the exit status. `stored` has the descriptors that a previous
    /// supervisor has left with the service manager.
    pub async fn run(mut self, stored: Option<HeldMount>) -> io::Result<u8> {
        let status = self.supervise(stored.filter(HeldMount::is_connected)).await;
        descriptor_store::clear()?;
        status
    }

    async fn supervise(&mut self, stored: Option<HeldMount>) -> io::Result<u8> {
        let mut started = match stored {
            Some(held) => self.start_successor(held).await?,
            None => {
                descriptor_store::clear()?;
                let mut client = self.spawn(None)?;
                self.until_serving(&mut client, false).await?
            }
        };
        loop {
            let (held, watch) = match started {
                Started::Serves(held, watch) => (held, watch),
                Started::Failed(status) => return Ok(status),
            };
            descriptor_store::keep(&held)?;
            tracing::info!(client = watch.pid(), "holding the descriptors of the mount");
            if self.stopping.is_none() {
                service_notify::ready();
            }
            started = match self.until_ended(watch).await {
                Ending::Unmounted { failed } => return Ok(failed.into()),
                Ending::HandedOver => match self.watch().await {
                    Some((held, watch)) => Started::Serves(held, watch),
                    None => self.start_successor(held).await?,
                },
                Ending::Died | Ending::Suspended => self.start_successor(held).await?,
                Ending::Broken => {
                    tracing::error!("the client has died, and a successor needs Linux 6.9 or later; mount again");
                    self.give_up(held).await;
                    return Ok(1);
                }
            };
        }
    }

    fn spawn(&self, held: Option<&HeldMount>) -> io::Result<ClientProcess> {
        let mut command = match held {
            Some(_) => self.command.command(&[SUPERVISED, TAKE_OVER], &[SUPERVISE]),
            None => self.command.command(&[SUPERVISED], &[SUPERVISE]),
        };
        // The client sends the watchdog notifications, because it is the process that could hang.
        for variable in ["WATCHDOG_PID", "LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES"] {
            command.env_remove(variable);
        }
        ClientProcess::spawn(command, held)
    }

    async fn watch(&self) -> Option<(HeldMount, Watch)> {
        mount_control::watch(self.socket.as_deref()?).await.ok()
    }

    /// Waits until a new client serves the mount or has exited. A successor is told to stop only once it has stored the
    /// changes of its predecessor, or when the time for that has run out.
    async fn until_serving(&mut self, client: &mut ClientProcess, is_successor: bool) -> io::Result<Started> {
        let (pid, given, path) = (client.pid(), self.socket.clone(), self.mount_point.clone());
        let mut serving =
            pin!(client.until_serving(POLL_INTERVAL, || handover_socket::find(given.as_deref(), &path).ok()));
        let mut is_told = false;
        let outcome = loop {
            let time_to_stop =
                self.stopping.map(|since| since + if is_successor { STORE_TIMEOUT } else { Duration::ZERO });
            tokio::select! {
                outcome = &mut serving => break outcome?,
                received = self.signals.next() => self.forward(received, None),
                Some(()) = OptionFuture::from(time_to_stop.filter(|_| !is_told).map(sleep_until)) => {
                    self.forward(Received::Stop, Some(pid));
                    is_told = true;
                }
            }
        };
        Ok(match outcome {
            Ok((socket, held, watch)) => {
                self.socket = Some(socket);
                Started::Serves(held, watch)
            }
            Err(status) => Started::Failed(status.code().map_or(u8::from(self.stopping.is_none()), |code| code as u8)),
        })
    }

    /// Starts successors until one of them serves the mount, for at most [`SUCCESSOR_TIMEOUT`]. On a hard mount, one
    /// that is running by then may continue until an unmount, because it gives up by itself unless it waits for the
    /// cluster.
    async fn start_successor(&mut self, held: HeldMount) -> io::Result<Started> {
        tracing::warn!("the mount has no client; starting a successor");
        let (deadline, is_hard) = (Instant::now() + SUCCESSOR_TIMEOUT, self.is_hard);
        let watchdog = service_notify::watch(Vec::new());
        let mut started = Started::Failed(1);
        let may_try = |stopping: Option<Instant>| stopping.is_none_or(|since| since.elapsed() < STORE_TIMEOUT);
        while held.is_connected() && may_try(self.stopping) && Instant::now() < deadline {
            let is_too_late = async {
                sleep_until(deadline).await;
                while is_hard && held.is_connected() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            };
            match self.spawn(Some(&held)) {
                Ok(mut client) => tokio::select! {
                    result = self.until_serving(&mut client, true) => started = result?,
                    () = is_too_late => client.kill()?,
                },
                Err(error) => tracing::error!(%error, "cannot start a successor"),
            }
            if matches!(started, Started::Serves(..) | Started::Failed(CONFIGURATION)) {
                break;
            }
            // Another process may have started a successor in the meantime.
            if let Some((held, watch)) = self.watch().await {
                started = Started::Serves(held, watch);
                break;
            }
            tokio::select! {
                received = self.signals.next() => self.forward(received, None),
                () = sleep_until(deadline.min(Instant::now() + RETRY_DELAY)) => {}
            }
        }
        watchdog.iter().for_each(tokio::task::JoinHandle::abort);
        let Started::Failed(_) = started else { return Ok(started) };
        tracing::error!("no successor has taken the mount over; all calls fail until it is mounted again");
        self.give_up(held).await;
        // A new mount may succeed where a takeover was refused, so the status must not keep systemd from trying.
        Ok(Started::Failed(1))
    }

    /// Makes all calls on a mount fail, and has its buffered changes saved in the recovery directory.
    async fn give_up(&self, held: HeldMount) {
        if held.is_connected() {
            abort_connection(&self.mount_point);
        }
        let saving = async {
            descriptor_store::clear()?;
            supervision::save_changes(self.command.command(&[SAVE_CHANGES], &[SUPERVISE]), held).await
        };
        if let Err(error) = saving.await {
            tracing::error!(%error, "cannot save the buffered changes of the client; if it had any, they are lost");
        }
    }

    /// Forwards signals to a client until it stops serving.
    async fn until_ended(&mut self, watch: Watch) -> Ending {
        let pid = watch.pid();
        if self.stopping.is_some() {
            self.forward(Received::Stop, Some(pid));
        }
        let mut ended = pin!(watch.ended());
        loop {
            tokio::select! {
                biased;
                ending = &mut ended => return ending,
                received = self.signals.next() => self.forward(received, Some(pid)),
            }
        }
    }

    fn forward(&mut self, received: Received, client: Option<u32>) {
        if received == Received::Stop {
            self.stopping.get_or_insert_with(Instant::now);
        }
        if let Some(client) = client {
            // If the client has just exited, the supervisor learns that from the client's connection.
            supervision::signal(client, if received == Received::Stop { Signal::TERM } else { Signal::HUP });
        }
    }
}

/// Makes all calls on the mount fail. Closing the descriptors normally has the same effect, but not while a thread of
/// the dead client is waiting in the kernel with a descriptor of its own.
fn abort_connection(mount_point: &Path) {
    let abort = || {
        let mount = mount_table::at(&mount_table::real_path(mount_point)?)?;
        let mount = mount.filter(Mount::is_cairn).ok_or(io::ErrorKind::NotFound)?;
        let minor = mount.device.trim_start_matches("0:");
        if let Ok(file) = std::fs::File::options().write(true).open(format!("/sys/fs/fuse/connections/{minor}/abort")) {
            return Ok::<_, io::Error>(rustix::io::write(file, b"1").map(drop)?);
        }
        // A container usually lacks that file. A forced unmount aborts too, and leaves a mount that is in use in place.
        let _in_use = rustix::fs::open(mount_point, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        unmount(mount_point, UnmountFlags::FORCE)
            .or_else(|error| if error == Errno::BUSY { Ok(()) } else { Err(error.into()) })
    };
    if let Err(error) = abort() {
        tracing::warn!(%error, "cannot abort the FUSE connection; if calls on the mount hang, run `umount -f` as root");
    }
}
