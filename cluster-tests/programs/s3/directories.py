"""Which directories a DELETE removes."""

import os
import random
import subprocess

from support import S3, SECOND, BucketTest, cairnctl, new_key, unique


def setfacl(path, *arguments):
    subprocess.run(["setfacl", *arguments, path], check=True)


class Directories(BucketTest):
    def delete(self, *keys):
        for key in keys:
            S3.delete_object(**self.at(key))

    def protections(self):
        """Returns ways to protect a directory. Each takes its path on the mount and its path in the cluster."""
        return {
            "mode": lambda path, _: path.chmod(0o700),
            "sticky": lambda path, _: path.chmod(0o1777),
            "acl": lambda path, _: setfacl(path, "-m", "u:1001:-"),
            "default": lambda path, _: setfacl(path, "-d", "-m", "o::-"),
            "quota": lambda _, inside: cairnctl("quota", "set", inside, "--bytes", "1M"),
            "snapshot": lambda _, inside: cairnctl("snapshot", "create", inside, "one"),
            "bucket": lambda _, inside: cairnctl("s3", "bucket", "add", unique(), inside),
            "key": lambda _, inside: new_key("--user", "1001", "--folder", inside),
        }

    def test_deleting_the_listed_keys_in_any_order_empties_a_tree_of_a_mount(self):
        for seed, umask in enumerate((0o022, 0o002, 0o022, 0o022)):
            self.addCleanup(os.umask, os.umask(umask))
            for path in ("a/b/c/d", "a/b/empty", "e"):
                (self.directory / path).mkdir(parents=True)
            (self.directory / "a/b/c/d/file").touch()
            self.put("a/b/uploaded/k")
            keys = self.keys()
            self.assertEqual(
                keys, ["a/", "a/b/", "a/b/c/", "a/b/c/d/", "a/b/c/d/file", "a/b/empty/", "a/b/uploaded/k", "e/"]
            )
            if seed < 3:
                random.Random(seed).shuffle(keys)
                self.delete(*keys)
            else:
                SECOND.delete_objects(Bucket=self.bucket, Delete={"Objects": [{"Key": key} for key in keys]})
            self.assertEqual(os.listdir(self.directory), [])

    def test_no_deletion_removes_a_directory_with_a_setting(self):
        for name, protect in self.protections().items():
            for origin in ("mount", "upload"):
                with self.subTest(name=name, origin=origin):
                    top = f"{name}-{origin}"
                    path = self.directory / top
                    if origin == "mount":
                        path.mkdir()
                    self.put(f"{top}/sub/k")
                    protect(path, f"/{self.bucket}/{top}")
                    self.delete(*self.keys(Prefix=top))
                    self.assertEqual(self.keys(Prefix=top), [f"{top}/"])
                    self.refused("DirectoryProtected", self.delete, f"{top}/")
                    self.assertEqual(os.listdir(path), [])
        self.assertIn(f"/{self.bucket}/quota-upload", cairnctl("quota", "list"))

    def test_a_changed_directory_outlasts_its_last_object(self):
        changes = {
            "owner": lambda path: os.chown(path, 1001, 1001),
            "group-may-write": lambda path: path.chmod(0o775),
            "attribute": lambda path: os.setxattr(path, "user.note", b"keep"),
        }
        for name, change in changes.items():
            self.put(f"{name}/k")
            change(self.directory / name)
            self.delete(f"{name}/k")
            self.assertEqual(self.keys(), [f"{name}/"])
            (self.directory / name).rmdir()

    def test_inherited_permissions_are_no_setting(self):
        os.chown(self.directory, 0, 50)
        self.directory.chmod(0o2770)
        setfacl(self.directory, "-d", "-m", "u:1001:rwx")
        (self.directory / "a/b").mkdir(parents=True)
        self.put("a/b/c/k")
        self.put("d/k")
        self.delete(*self.keys())
        self.assertEqual(os.listdir(self.directory), [])

    def test_a_private_directory_stands_in_for_equal_ones_below_it(self):
        for path in ("a", "a/b"):
            (self.directory / path).mkdir(mode=0o700)
        self.delete("a/", "a/b/")
        self.assertEqual((self.keys(), os.listdir(self.directory / "a")), (["a/"], []))

    def test_a_bucket_goes_with_up_to_1000_directories_that_hold_nothing(self):
        (self.directory / "a/b").mkdir(parents=True)
        (self.directory / "c").mkdir()
        for add, remove in (
            (lambda: self.put("a/b/k"), lambda: self.delete("a/b/k")),
            (lambda: self.put("a/b/d/", b""), lambda: self.delete("a/b/d/")),
            (lambda: (self.directory / "a").chmod(0o700), lambda: (self.directory / "a").chmod(0o755)),
        ):
            add()
            self.refused("BucketNotEmpty", S3.delete_bucket, Bucket=self.bucket)
            remove()
            self.assertEqual(self.keys(), ["a/", "a/b/", "c/"])
        for number in range(998):
            (self.directory / f"c/{number}").mkdir()
        self.refused("BucketNotEmpty", S3.delete_bucket, Bucket=self.bucket)
        (self.directory / "c/0").rmdir()
        S3.delete_bucket(Bucket=self.bucket)
        self.assertFalse(self.directory.exists())

    def test_a_bucket_with_a_quota_or_snapshots_stays(self):
        for name in ("quota", "snapshot"):
            self.setUp()
            self.protections()[name](self.directory, f"/{self.bucket}")
            self.refused("DirectoryProtected", S3.delete_bucket, Bucket=self.bucket)
            S3.head_bucket(Bucket=self.bucket)
