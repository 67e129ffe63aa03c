"""Starts a cluster, and file servers that are configured with the blocks of the manual."""

import contextlib
import ctypes
import os
import re
import signal
import subprocess
import time
from pathlib import Path

PAGE = Path("/mnt/repository/docs/nfs-and-smb.md")
DATA = Path("/mnt/cluster")
LOGS = DATA / "log"
# Each file server has this address on the loopback interface of its own network.
ADDRESS = "192.0.2.1"
USERS = {"ann": 4001, "bob": 4002}
PASSWORD = "only-for-this-test"
# Turns a hang into a failure.
BOUND = 120


def run(*command, stdin=""):
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=BOUND, check=False)
    assert done.returncode == 0, f"{command} has failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def cairnctl(*arguments):
    return run("cairnctl", *arguments, "--data", DATA)


def wait_until(what, condition):
    deadline = time.monotonic() + BOUND
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


def has_processes(group):
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True


def block(title):
    """Returns the code block of the page that starts with this comment."""
    (text,) = re.findall(rf"^```\w+\n# {re.escape(title)}\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    return text


def start_cluster():
    """Mounts a new cluster at /mnt/other. The file servers get the certificates mount2 and mount3."""
    accounts = {"root": 0, "daemon": 1, "_rpc": 100, "nobody": 65534, **USERS}.items()
    Path("/etc/passwd").write_text("".join(f"{name}:x:{uid}:{uid}::/:/bin/false\n" for name, uid in accounts))
    Path("/etc/group").write_text("".join(f"{name}:x:{uid}:\n" for name, uid in accounts))
    Path("/etc/nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
    cairnctl("dev", "up", "--mount", "/mnt/other", "--meta", "1", "--chunk", "1")
    for path in ("/mnt/cairn", "/mnt/second"):
        cairnctl("dev", "mount", "--mount", path)
    run("umount", "/mnt/cairn", "/mnt/second")


def enter_network(namespace):
    assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0


class FileServer:
    """A Cairn mount, and a Ganesha and a Samba that have their own network and state directories."""

    def __init__(self, mount_point, certificate, without=()):
        """`without` names settings of the page that are left out, to show that they are needed."""
        self.mount_point, self.certificate, self.processes = mount_point, certificate, {}
        setup = f"""
            for directory in /run /var/cache /var/lib /var/log /etc/ganesha /etc/samba; do
                mount -t tmpfs -o mode=755 tmpfs $directory
            done
            mkdir -p /run/ganesha /run/rpcbind /run/samba /var/lib/nfs/ganesha /var/lib/samba/private /var/log/samba
            ip link set lo up
            ip address add {ADDRESS}/32 dev lo
            echo ready
            exec sleep infinity"""
        command = ["unshare", "--net", "--mount", "--propagation", "slave", "sh", "-ec", setup]
        self.holder = subprocess.Popen(command, stdout=subprocess.PIPE)
        with self.holder.stdout as output:
            assert output.readline() == b"ready\n"
        self.inside = ["nsenter", "--net", "--mount", "--target", str(self.holder.pid)]
        for path in ("/etc/ganesha/ganesha.conf", "/etc/samba/smb.conf"):
            lines = block(path).replace("/mnt/cairn", mount_point).splitlines(keepends=True)
            self.run("tee", path, stdin="".join(line for line in lines if line.split("=")[0].strip() not in without))
        for user in USERS:
            self.run("smbpasswd", "-s", "-a", user, stdin=f"{PASSWORD}\n" * 2)
        self.spawn("rpcbind", [*self.inside, "rpcbind", "-f"], lambda: self.listens(111))
        self.start()

    def run(self, *command, stdin=""):
        return run(*self.inside, *command, stdin=stdin)

    def listens(self, port):
        return bool(self.run("ss", "-Hltn", f"sport = {port}"))

    def log(self, name):
        return LOGS / f"{self.certificate}-{name}.log"

    def spawn(self, name, command, is_ready):
        self.log(name).write_text("")
        with self.log(name).open("a") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0)
        self.processes[name] = process
        wait_until(name, lambda: process.poll() is not None or is_ready())
        assert process.poll() is None, f"{name} has ended:\n{self.log(name).read_text()}"

    def kill(self, name):
        process = self.processes.pop(name)
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        # Its children can take longer to end, and keep their ports until then.
        wait_until(f"the end of {name}", lambda: not has_processes(process.pid))

    def start(self):
        options = block("/etc/cairn/NAME-mount.env").removeprefix("OPTIONS=").split()
        config = DATA / f"config/{self.certificate}.toml"
        command = ["cairn-mount", "--supervise", "--config", config, *options, self.mount_point]
        self.spawn("client", command, lambda: os.path.ismount(self.mount_point))
        self.start_ganesha()
        command = [*self.inside, "smbd", "--foreground", "--no-process-group", "--debug-stdout"]
        self.spawn("samba", command, lambda: self.listens(445))

    def start_ganesha(self):
        # Without records of earlier clients, Ganesha does not wait for them to reclaim their locks. libnfs never does.
        self.run("find", "/var/lib/nfs/ganesha", "-mindepth", "1", "-delete")
        log = self.log("ganesha")
        command = [*self.inside, "ganesha.nfsd", "-F", "-L", log, "-f", "/etc/ganesha/ganesha.conf"]
        signs = ("NFS SERVER INITIALIZED", "NOT IN GRACE")
        self.spawn("ganesha", command, lambda: all(sign in log.read_text() for sign in signs))
        assert "config_errs_to_log" not in log.read_text(), log.read_text()

    def crash(self):
        """Loses everything that is only in memory, as a power failure of the file server would."""
        for name in ("client", "ganesha", "samba"):
            self.kill(name)
        run("umount", "--lazy", self.mount_point)

    def stop(self):
        for name in ("ganesha", "samba", "rpcbind"):
            self.kill(name)
        for process in (self.holder, self.processes.pop("client")):
            process.terminate()
            process.wait(BOUND)

    @contextlib.contextmanager
    def network(self):
        """Lets the calling thread connect to this file server."""
        with open("/proc/thread-self/ns/net") as own, open(f"/proc/{self.holder.pid}/ns/net") as servers:
            enter_network(servers)
            try:
                yield
            finally:
                enter_network(own)

    def smbclient(self, commands):
        return self.run("smbclient", f"//{ADDRESS}/home", "--user", f"ann%{PASSWORD}", "--command", commands)
