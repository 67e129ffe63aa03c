//! A process of its own that takes locks as a test tells it ([`crate`]'s program `cairn-locker`).

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use super::process::{Running, kill, wait_dead};
use super::programs::program;
use super::wait::wait_for;

/// Longest time until an answer of what does not wait.
const ANSWER: Duration = Duration::from_secs(45);
/// How long a blocked call is watched for a response that must not come.
const STAYS_BLOCKED: Duration = Duration::from_millis(400);

/// A process with open files and locks. Killed when dropped.
pub struct Locker {
    child: Running,
    commands: ChildStdin,
    answers: Receiver<String>,
}

impl Locker {
    /// Starts one.
    pub fn start() -> Self {
        Self::start_by(Command::new(program("cairn-locker")))
    }

    /// Starts one by a command that runs it with its own standard input and output.
    pub fn start_by(mut command: Command) -> Self {
        let mut child = Running::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let commands = child.stdin.take().expect("piped");
        let out = BufReader::new(child.stdout.take().expect("piped"));
        let (found, answers) = channel();
        std::thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| found.send(line)));
        Self { child, commands, answers }
    }

    /// One with a file open: for reading, or for reading and writing (and made if it is not there).
    pub fn with(name: &str, mode: &str, path: &Path) -> Self {
        let mut locker = Self::start();
        locker.open(name, mode, path);
        locker
    }

    /// Opens a file under a name: `r` or `w`.
    pub fn open(&mut self, name: &str, mode: &str, path: &Path) {
        let answer = self.ask(&format!("open {name} {mode} {}", path.display()));
        assert_eq!(answer, "ok", "open of {}", path.display());
    }

    /// Gives a command whose answer is waited for by [`Self::answer`].
    pub fn tell(&mut self, command: &str) {
        writeln!(self.commands, "{command}").expect("the locker lives");
    }

    /// The answer to a command, if it comes within the time.
    pub fn answer(&self, within: Duration) -> Option<String> {
        self.answers.recv_timeout(within).ok()
    }

    /// A command and its answer.
    pub fn ask(&mut self, command: &str) -> String {
        self.tell(command);
        self.answer(ANSWER).unwrap_or_else(|| panic!("no answer to {command:?} within {ANSWER:?}"))
    }

    /// A command that must be answered with this.
    #[track_caller]
    pub fn expect(&mut self, command: &str, expected: &str) {
        assert_eq!(self.ask(command), expected, "the answer to {command:?}");
    }

    /// A command that must be answered with this error.
    #[track_caller]
    pub fn refused(&mut self, command: &str, errno: i32) {
        self.expect(command, &format!("errno {errno}"));
    }

    /// Sends a command that must block. Returns when the process is blocked in the system call and has stayed there for a
    /// while. On a mount, the request may not have reached the leader's queue yet.
    #[track_caller]
    pub fn waits(&mut self, command: &str) {
        self.tell(command);
        let early = wait_for(&format!("{command:?} to block"), ANSWER, || {
            let answer = self.answers.try_recv().ok();
            (answer.is_some() || is_in_lock_call(self.pid())).then_some(answer)
        });
        assert_eq!(early.or_else(|| self.answer(STAYS_BLOCKED)), None, "{command:?} was to wait");
    }

    /// The answer to a command that waited, and how long it took from now.
    #[track_caller]
    pub fn wakes(&self, expected: &str) -> Duration {
        let begun = Instant::now();
        let answer = self.answer(ANSWER);
        assert_eq!(answer.as_deref(), Some(expected), "the end of a wait");
        begun.elapsed()
    }

    /// Its process.
    pub fn pid(&self) -> i32 {
        self.child.pid()
    }

    /// kill -9; returns when it is gone, and how long that took.
    pub fn kill(&mut self) -> Duration {
        let begun = Instant::now();
        kill(self.pid());
        wait_dead(self.pid());
        let _ = self.child.wait();
        begun.elapsed()
    }

    /// Sends SIGINT.
    pub fn interrupt(&self) {
        super::process::signal(self.pid(), rustix::process::Signal::INT);
    }
}

/// Whether a thread of the process sleeps in `flock` or `fcntl`. Children count too, because the process may be a wrapper
/// such as `unshare`.
fn is_in_lock_call(pid: i32) -> bool {
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().any(|task| {
        let read = |name: &str| fs::read_to_string(task.path().join(name)).unwrap_or_default();
        let call = read("syscall").split(' ').next().and_then(|number| number.parse().ok());
        matches!(call, Some(libc::SYS_flock | libc::SYS_fcntl))
            || read("children").split_whitespace().filter_map(|child| child.parse().ok()).any(is_in_lock_call)
    })
}
