//! A machine behind a link as people have them: far away, thin, lossy. It is a network of its own on this machine, and this
//! process carries the packets between the two.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;
use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::programs::run;
use super::seed::Seed;

/// Where servers of the near network listen ([`own_network`]).
pub const NEAR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// The ends of the link.
const ENDS: [&str; 2] = ["198.51.100.1", "198.51.100.2"];
/// A packet that would wait longer than this in front of a thin link is lost.
const QUEUE: Duration = Duration::from_millis(100);
/// A look whether the machine is gone.
const LOOK: Duration = Duration::from_millis(50);
const PACKET_MAX: usize = 65_536;

/// How packets travel, the same in both directions.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    /// One way.
    pub delay: Duration,
    /// Megabits a second.
    pub mbit: f64,
    /// Of a hundred packets, so many are lost.
    pub lost_percent: f64,
}

/// The machine. Everything on it ends with this.
pub struct FarMachine {
    jobs: Option<Sender<Job>>,
    ends: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

type Job = Box<dyn FnOnce() + Send>;

/// Gives this thread, and what it starts, a network of its own in which servers may listen at [`NEAR`].
pub fn own_network() {
    // SAFETY: it takes the network away from this thread and those it will start, and no descriptor.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.expect("a network of its own needs root");
    ip("link set dev lo up");
}

/// Configures the network of this thread with `ip`.
pub fn ip(arguments: &str) {
    run(Command::new("ip").args(arguments.split(' ')));
}

/// An end of the link in the network of the calling thread.
fn end(own: usize) -> File {
    const TUNSETIFF: libc::Ioctl = 0x4004_54ca;
    /// `struct ifreq` with `IFF_TUN | IFF_NO_PI`.
    #[repr(C)]
    struct Request {
        name: [u8; 16],
        flags: u16,
        rest: [u8; 22],
    }
    let mut name = [0; 16];
    name[..5].copy_from_slice(b"link0");
    let request = Request { name, flags: 0x1001, rest: [0; 22] };
    let device = File::options().read(true).write(true).open("/dev/net/tun").expect("/dev/net/tun");
    rustix::io::ioctl_fionbio(&device, true).expect("a descriptor that does not block");
    // SAFETY: the kernel reads and writes a `struct ifreq`, which is as long as this one.
    let made = unsafe { libc::ioctl(device.as_raw_fd(), TUNSETIFF, &raw const request) };
    assert_eq!(made, 0, "an interface: {}", std::io::Error::last_os_error());
    ip(&format!("address add {} peer {} dev link0", ENDS[own], ENDS[1 - own]));
    // What waits is decided by [`QUEUE`] alone.
    ip("link set dev link0 up txqueuelen 20000");
    device
}

impl FarMachine {
    /// A machine that reaches [`NEAR`] over this link. To be called in an [`own_network`], once.
    pub fn behind(link: Link, seed: Seed) -> Self {
        ip(&format!("address add {NEAR}/32 dev lo"));
        let near = end(0);
        let (jobs, work) = channel::<Job>();
        let (made, far) = channel();
        let lives = std::thread::spawn(move || {
            own_network();
            made.send(end(1)).expect("the test waits");
            ip(&format!("route add {NEAR} via {}", ENDS[0]));
            work.into_iter().for_each(|job| job());
        });
        let far = far.recv().expect("the other end");
        let ends = Arc::new(AtomicBool::new(false));
        let copy = |end: &File| end.try_clone().expect("a copy of a descriptor");
        let mut threads = vec![lives];
        for (from, to, direction) in [(copy(&near), copy(&far), 101), (far, near, 102)] {
            let (sent, arriving) = channel();
            let (ends, dice) = (ends.clone(), seed.rng(direction));
            threads.push(std::thread::spawn(move || take_in(from, link, dice, &sent, &ends)));
            threads.push(std::thread::spawn(move || hand_out(to, &arriving)));
        }
        Self { jobs: Some(jobs), ends, threads }
    }

    /// Starts a program there.
    pub fn start(&self, mut command: Command) -> Child {
        let (started, child) = channel();
        let job = Box::new(move || started.send(command.spawn().expect("it starts")).expect("the test waits"));
        self.jobs.as_ref().expect("it lives").send(job).expect("it lives");
        child.recv().expect("its thread lives")
    }
}

impl Drop for FarMachine {
    fn drop(&mut self) {
        self.jobs = None;
        self.ends.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Packets with the time at which they arrive, in order.
fn take_in(mut from: File, link: Link, mut dice: StdRng, sent: &Sender<(Instant, Vec<u8>)>, ends: &AtomicBool) {
    let (mut packet, mut free) = (vec![0; PACKET_MAX], Instant::now());
    while !ends.load(Ordering::Relaxed) {
        let length = match from.read(&mut packet) {
            Ok(length) => length,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                wait_for_packet(&from);
                continue;
            }
            Err(error) => panic!("an end of the link: {error}"),
        };
        let now = Instant::now();
        free = free.max(now);
        if dice.random_bool(link.lost_percent / 100.0) || free > now + QUEUE {
            continue;
        }
        free += Duration::from_secs_f64(length as f64 * 8.0 / (link.mbit * 1e6));
        // The other end is gone only when the machine is.
        let _ = sent.send((free + link.delay, packet[..length].to_vec()));
    }
}

/// Waits at most [`LOOK`].
fn wait_for_packet(from: &File) {
    let mut wanted = libc::pollfd { fd: from.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: one entry, which lives until the call returns. Whatever it answers, the caller reads again.
    unsafe { libc::poll(&raw mut wanted, 1, LOOK.as_millis() as i32) };
}

fn hand_out(mut to: File, arriving: &Receiver<(Instant, Vec<u8>)>) {
    for (at, packet) in arriving {
        std::thread::sleep(at.saturating_duration_since(Instant::now()));
        // An interface that is not up takes none, as a machine that is off.
        let _ = to.write_all(&packet);
    }
}
