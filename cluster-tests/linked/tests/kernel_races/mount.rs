//! A mount of the test server with one file. A test can delay a response, and can resize the file as another client
//! would.

use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use fuser::{BackgroundSession, Config, FopenFlags, INodeNo, InitFlags, MountOption, Notifier, Session};

use crate::support_kernel::{SOON, Server, Shared};

/// The name of the file.
pub(crate) const NAME: &str = "file";
/// The value of every byte that the file has when it is mounted or resized by another client.
pub(crate) const BYTE: u8 = b'x';
const FILE: INodeNo = INodeNo(2);

/// The mounted server, with its file open. It is unmounted when dropped.
pub(crate) struct Mount {
    shared: Arc<Shared>,
    file: Option<Arc<File>>,
    session: Option<BackgroundSession>,
    directory: tempfile::TempDir,
}

/// A system call whose request the server has applied and not yet responded to.
pub(crate) struct Pending<T> {
    release: mpsc::Sender<()>,
    caller: JoinHandle<T>,
}

impl Mount {
    /// Mounts a file of `size` bytes. The kernel may cache its attributes for `ttl`, and its name for an hour.
    pub(crate) fn new(size: u64, ttl: Duration, open_flags: FopenFlags) -> Self {
        let shared = Arc::<Shared>::default();
        shared.put(NAME, FILE.0, &vec![BYTE; size as usize]);
        let directory = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("kernel-races".into()), MountOption::DefaultPermissions];
        let server = Server { shared: shared.clone(), ttl, open_flags, capabilities: InitFlags::empty() };
        let session = Session::new(server, directory.path(), &config).unwrap().spawn().unwrap();
        let file = File::options().read(true).write(true).open(directory.path().join(NAME)).unwrap();
        assert_eq!(file.metadata().unwrap().len(), size);
        Self { shared, file: Some(Arc::new(file)), session: Some(session), directory }
    }

    pub(crate) fn file(&self) -> &Arc<File> {
        self.file.as_ref().unwrap()
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.directory.path().join(NAME)
    }

    pub(crate) fn notifier(&self) -> Notifier {
        self.session.as_ref().unwrap().notifier()
    }

    /// Invalidates the file's attributes in the kernel.
    pub(crate) fn invalidate_attributes(&self) {
        self.notifier().inval_inode(FILE, -1, 0).unwrap();
    }

    /// Makes the kernel drop the file's pages.
    pub(crate) fn invalidate_pages(&self) {
        self.notifier().inval_inode(FILE, 0, 0).unwrap();
    }

    /// Changes the size as another client would, and invalidates the kernel's attributes and pages before it returns.
    pub(crate) fn resize_elsewhere(&self, size: u64) {
        self.resize_elsewhere_unnoticed(size);
        self.invalidate_pages();
    }

    /// Changes the size without a notification, which the kernel does not need before its first read.
    pub(crate) fn resize_elsewhere_unnoticed(&self, size: u64) {
        self.shared.put(NAME, FILE.0, &vec![BYTE; size as usize]);
    }

    /// Renames the file as another client would, and returns its new path. A notification could not take effect during
    /// a rename on this mount, which holds the directory's lock.
    pub(crate) fn rename_elsewhere(&self, name: &str) -> PathBuf {
        self.shared.put(name, FILE.0, &self.shared.contents(NAME));
        self.shared.remove(NAME);
        self.directory.path().join(name)
    }

    /// Makes a call on another thread, and returns when its request for `operation` has been applied.
    pub(crate) fn start<T: Send + 'static>(
        &self,
        operation: &'static str,
        call: impl FnOnce(&File) -> T + Send + 'static,
    ) -> Pending<T> {
        let (arrival, file) = (self.shared.delay_next(operation), self.file().clone());
        let caller = std::thread::spawn(move || call(&file));
        let release = arrival.recv_timeout(SOON).expect("the kernel sends the request");
        Pending { release, caller }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.file = None;
        let unmounted = self.session.take().unwrap().umount_and_join();
        assert!(unmounted.is_ok() || std::thread::panicking(), "{unmounted:?}");
    }
}

impl<T> Pending<T> {
    /// Sends the response and waits for the call to return.
    pub(crate) fn finish(self) -> T {
        drop(self.release);
        self.caller.join().unwrap()
    }
}
