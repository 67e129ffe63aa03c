"""Compares the three listings of random trees with their sorted keys. The gateway's unit tests try many more trees."""

import os
import random

from botocore.exceptions import ClientError
from support import S3, SECOND, BucketTest, cairnctl, client, new_key, send

RANDOM = random.Random(int(os.environ["SEED"]))
# The method, the field with the objects, and the argument with the first key.
LISTINGS = [("list_objects", "Contents", "Marker"), ("list_objects_v2", "Contents", "StartAfter")]
LISTINGS += [("list_object_versions", "Versions", "KeyMarker")]


def name():
    return "".join(RANDOM.choices("ab-.0é +", k=RANDOM.randint(1, 2))).replace(".", "a.")


class Listings(BucketTest):
    def fill(self):
        """Adds files through the mount and through S3, and returns their keys."""
        keys = set()
        for _ in range(60):
            key = "/".join(name() for _ in range(RANDOM.randint(1, 3)))
            if any(f"{other}/".startswith(f"{key}/") or key.startswith(f"{other}/") for other in keys):
                continue
            choice = RANDOM.randrange(5)
            if choice < 2:
                (self.directory / key).parent.mkdir(parents=True, exist_ok=True)
                (self.directory / key).touch()
            else:
                key += "/" if choice == 2 else ""
                self.put(key, b"")
            keys.add(key)
        return sorted(keys)

    def compare(self, keys):
        prefix, after = (RANDOM.choice(keys)[: RANDOM.choice((0, 0, 1, 2, 3, 5, 9))] for _ in range(2))
        delimiter, (method, field, start) = RANDOM.choice(("", "/", "/", "-", "a/")), RANDOM.choice(LISTINGS)
        shown = set()
        for key in (key for key in keys if key.startswith(prefix)):
            at = key.find(delimiter, len(prefix)) if delimiter else -1
            shown.add(key if at < 0 else key[: at + len(delimiter)])
        arguments = {"Prefix": prefix, "Delimiter": delimiter, start: after, "MaxKeys": RANDOM.choice((1, 3, 10, 1000))}
        listed = []
        for page in RANDOM.choice((S3, SECOND)).get_paginator(method).paginate(Bucket=self.bucket, **arguments):
            objects = [entry["Key"] for entry in page.get(field, [])]
            self.assertEqual(objects, sorted(objects))
            listed += sorted(objects + [entry["Prefix"] for entry in page.get("CommonPrefixes", [])])
        # Python sorts by code point, which is the order of the bytes in UTF-8.
        self.assertEqual(listed, sorted(key for key in shown if key > after), (method, arguments))

    def test_random_trees(self):
        for _ in range(int(os.environ["ROUNDS"])):
            self.setUp()
            keys = self.fill()
            for _ in range(40):
                self.compare(keys)

    def test_a_page_has_at_most_1000_keys(self):
        for number in range(1001):
            (self.directory / f"{number:04}").touch()
        page = S3.list_objects_v2(Bucket=self.bucket, MaxKeys=5000)
        self.assertEqual((page["KeyCount"], page["IsTruncated"]), (1000, True))
        page = S3.list_objects_v2(Bucket=self.bucket, StartAfter="0000")
        self.assertEqual((page["KeyCount"], page["IsTruncated"]), (1000, False))

    def fails(self, code, named, s3=S3, **more):
        for method, _, _ in LISTINGS:
            with self.assertRaisesRegex(ClientError, f'{code}.*"{named}"'):
                getattr(s3, method)(Bucket=self.bucket, **more)

    def test_deep_paths_are_listed_up_to_the_longest_key(self):
        path = "/".join(["d" * 50] * 20)
        (self.directory / path).mkdir(parents=True)
        (self.directory / path / "four").touch()
        self.assertEqual(self.keys(), [f"{path}/four"])
        self.assertEqual((len(f"{path}/four"), self.get(f"{path}/four")), (1024, b""))
        (self.directory / path / "five5").touch()
        self.fails("UnlistablePath", f"{path}/five5")

    def test_a_listing_fails_at_a_directory_that_the_user_may_not_read_or_search(self):
        other = client(key=new_key("--user", "1002:1002", "--folder", "/"))
        self.directory.chmod(0o755)
        for key in "open/k", "shut/deep/k", "top":
            self.put(key)
        cairnctl("s3", "bucket", "allow-anonymous", self.bucket, "--user", "1002", "--list")
        self.assertEqual(send("GET", self.url("")).status, 200)
        for mode in 0o750, 0o754, 0o751:
            (self.directory / "shut/deep").chmod(mode)
            self.fails("AccessDenied", "shut/deep/", other)
            anonymous = send("GET", self.url(""))
            self.assertEqual((anonymous.status, b"shut" in anonymous.data), (403, False))
        self.assertEqual(self.keys(other, Prefix="o"), ["open/k"])
        page = other.list_objects_v2(Bucket=self.bucket, Prefix="shut/", Delimiter="/")
        self.assertEqual(page["CommonPrefixes"], [{"Prefix": "shut/deep/"}])

    def test_a_listing_fails_at_a_name_that_is_not_utf_8(self):
        self.put("d/k")
        path = self.directory / os.fsdecode(b"d/caf\xe9")
        for make, remove, slash in (path.touch, path.unlink, ""), (path.mkdir, path.rmdir, "/"):
            make()
            self.fails("UnlistablePath", f"d/caf\ufffd{slash}")
            self.fails("UnlistablePath", f"d/caf\ufffd{slash}", Prefix="d/", Delimiter="/")
            self.assertEqual(self.keys(Prefix="d/k"), ["d/k"])
            remove()

    def test_a_link_is_skipped_unless_the_prefix_leads_through_it(self):
        self.put("d/v2/sub/k")
        (self.directory / "d/current").symlink_to("v2")
        self.assertEqual((self.keys(), self.keys(Prefix="d/v2/sub/k/")), (["d/v2/sub/k"], []))
        for prefix in "d/current/", "d/current/sub/k":
            self.fails("UnlistablePath", "d/current", Prefix=prefix)
