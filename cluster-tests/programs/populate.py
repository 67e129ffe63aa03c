"""populate.py make|check DIR: makes a tree with every kind of thing that a mount stores, or prints what differs."""

import hashlib
import os
import stat
import subprocess
import sys
from pathlib import Path

what, root = sys.argv[1], sys.argv[2]


def data(n, seed):
    return b"".join(hashlib.sha256(f"{seed}/{i}".encode()).digest() * 64 for i in range(n // 2048 + 1))[:n]


SIZES = [0, 1, 100, 4096, 4097, 70_000, 1_048_577, 9_000_001]
T = 1_600_000_000_123_456_789
NAMES = ["plain", "mit Leerzeichen", "ümläut-日本", "x" * 255]


def say(path, got, want):
    global bad
    if got != want:
        bad += 1
        print(f"{path}: {str(got)[:80]!r}, expected {str(want)[:80]!r}")


bad = 0
p = lambda *a: Path(root, *a)
if what == "make":
    os.makedirs(p("sizes"))
    os.makedirs(p("names"))
    os.makedirs(p("kinds"))
    os.makedirs(p("many"))
    os.makedirs(p("deep", *[f"d{i}" for i in range(30)]))
    for n in SIZES:
        p("sizes", str(n)).write_bytes(data(n, n))
    for n in NAMES:
        p("names", n).write_bytes(n.encode())
    p("names", os.fsdecode(b"\xff\xfe")).write_bytes(b"bytes")
    for i in range(1500):
        p("many", f"f{i}").write_bytes(data(i % 700, i))
    os.link(p("sizes", "70000"), p("kinds", "hard"))
    os.symlink("../sizes/100", p("kinds", "soft"))
    os.mkfifo(p("kinds", "fifo"))
    os.mknod(p("kinds", "null"), 0o600 | stat.S_IFCHR, os.makedev(1, 3))
    f = os.open(p("kinds", "sparse"), os.O_CREAT | os.O_RDWR)
    os.pwrite(f, b"end", 5 << 30)
    os.pwrite(f, data(100_000, "s"), 1 << 20)
    os.close(f)
    f = os.open(p("kinds", "overwritten"), os.O_CREAT | os.O_RDWR)
    for i in range(60):
        os.pwrite(f, data(5000, i), i * 3000)
        os.fsync(f) if i % 7 == 0 else None
    os.close(f)
    p("kinds", "attributes").write_text("x")
    os.setxattr(p("kinds", "attributes"), "user.note", b"kept")
    os.chown(p("kinds", "attributes"), 1234, 5678)
    os.chmod(p("kinds", "attributes"), 0o4751)
    os.utime(p("kinds", "attributes"), ns=(T, T + 1))
    p("kinds", "listed").write_text("y")
    subprocess.run(["setfacl", "-m", "u:1000:r,g:2000:rw", p("kinds", "listed")], check=True)
    open(p("kinds", "copy"), "wb").close()
    a = os.open(p("sizes", "9000001"), os.O_RDONLY)
    b = os.open(p("kinds", "copy"), os.O_WRONLY)
    n = 0
    while n < 9_000_001:
        n += os.copy_file_range(a, b, 9_000_001 - n)
    os.close(a)
    os.close(b)
    p("kinds", "cut").write_bytes(data(500_000, "c"))
    os.truncate(p("kinds", "cut"), 123_456)
    for i in range(0, 1500, 5):
        os.unlink(p("many", f"f{i}"))
    os.rename(p("many", "f1"), p("many", "renamed"))
    d = os.open(root, os.O_RDONLY)
    os.fsync(d)
else:
    rd = lambda *a: p(*a).read_bytes()
    for n in SIZES:
        say(f"sizes/{n}", hashlib.md5(rd("sizes", str(n))).hexdigest(), hashlib.md5(data(n, n)).hexdigest())
    for n in NAMES:
        say("names", rd("names", n), n.encode())
    say("odd name", p("names", os.fsdecode(b"\xff\xfe")).read_bytes(), b"bytes")
    say("many", sorted(os.listdir(p("many"))), sorted(["renamed"] + [f"f{i}" for i in range(1500) if i % 5 and i != 1]))
    for i in range(2, 1500):
        if i % 5:
            say(f"many/f{i}", rd("many", f"f{i}"), data(i % 700, i))
    say("hard link", os.stat(p("kinds", "hard")).st_ino, os.stat(p("sizes", "70000")).st_ino)
    say("links", os.stat(p("kinds", "hard")).st_nlink, 2)
    say("symlink", os.readlink(p("kinds", "soft")), "../sizes/100")
    say("fifo", stat.S_ISFIFO(os.stat(p("kinds", "fifo")).st_mode), True)
    s = os.stat(p("kinds", "null"))
    say("device", (stat.S_ISCHR(s.st_mode), s.st_rdev), (True, os.makedev(1, 3)))
    f = os.open(p("kinds", "sparse"), os.O_RDONLY)
    say("sparse size", os.fstat(f).st_size, (5 << 30) + 3)
    say("sparse", os.pread(f, 100_000, 1 << 20), data(100_000, "s"))
    say("sparse end", os.pread(f, 9, 5 << 30), b"end")
    say("hole", os.pread(f, 5, 4 << 30), b"\0" * 5)
    say("blocks", os.fstat(f).st_blocks * 512 < 1 << 20, True)
    w = bytearray(59 * 3000 + 5000)
    for i in range(60):
        w[i * 3000 : i * 3000 + 5000] = data(5000, i)
    say("overwritten", hashlib.md5(rd("kinds", "overwritten")).hexdigest(), hashlib.md5(bytes(w)).hexdigest())
    s = os.stat(p("kinds", "attributes"))
    say("attributes", (s.st_uid, s.st_gid, s.st_mode & 0o7777, s.st_mtime_ns), (1234, 5678, 0o4751, T + 1))
    say("xattr", os.getxattr(p("kinds", "attributes"), "user.note"), b"kept")
    acl = subprocess.run(["getfacl", "-nc", p("kinds", "listed")], check=True, capture_output=True, text=True).stdout
    say("acl", "user:1000:r--" in acl and "group:2000:rw-" in acl, True)
    say("copy", hashlib.md5(rd("kinds", "copy")).hexdigest(), hashlib.md5(data(9_000_001, 9_000_001)).hexdigest())
    say("cut", rd("kinds", "cut"), data(500_000, "c")[:123_456])
    say("deep", os.path.isdir(p("deep", *[f"d{i}" for i in range(30)])), True)
    if ".snapshots" not in root:
        p("new").write_text("written later")
        say("new", rd("new"), b"written later")
        os.unlink(p("new"))
    print("all as it was written" if not bad else f"{bad} differences")
    sys.exit(bad > 0)
