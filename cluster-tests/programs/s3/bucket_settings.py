"""Anonymous reads, lifecycle rules, and the right to create buckets."""

import datetime
import email.utils
import json
import os
import re
import subprocess
import time

from support import (
    ENDPOINT,
    MOUNT,
    S3,
    SECOND,
    BucketTest,
    cairnctl,
    client,
    new_key,
    send,
    unique,
    wait_until,
)

# A change of the catalog reaches every gateway within this many seconds.
MAX_AGE = 2


def rule(prefix="", **more):
    return {"ID": unique(), "Status": "Enabled", "Filter": {"Prefix": prefix}, "Expiration": {"Days": 1}, **more}


def upload_rule(prefix):
    abort = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}}
    return {"ID": unique(), "Status": "Enabled", "Prefix": prefix, **abort}


class SettingsTest(BucketTest):
    def setUp(self):
        super().setUp()
        self.directory.chmod(0o755)

    def administer(self, command, *flags):
        cairnctl("s3", "bucket", command, self.bucket, *flags)

    def listed(self):
        return next(b for b in json.loads(cairnctl("s3", "bucket", "list", "--json")) if b["name"] == self.bucket)

    def set_rules(self, *rules, s3=S3):
        s3.put_bucket_lifecycle_configuration(Bucket=self.bucket, LifecycleConfiguration={"Rules": list(rules)})


class Anonymous(SettingsTest):
    def allow(self, *flags):
        self.administer("allow-anonymous", "--user", "65534", *flags)

    def status(self, rest, method="GET", headers=None):
        return send(method, self.url(rest), headers=headers).status

    def listing(self, query):
        response = send("GET", self.url("?" + query))
        self.assertEqual(response.status, 200, response.data)
        return re.findall("<(?:Key|CommonPrefixes><Prefix)>([^<]*)", response.data.decode())

    def test_a_prefix_is_read_as_one_user_until_that_is_denied(self):
        for key in "open/a", "open/private", "closed":
            self.put(key)
        (self.directory / "open/private").chmod(0o600)
        (self.directory / "open/link").symlink_to("../closed")
        self.assertEqual(self.status("open/a"), 403)
        self.allow("--prefix", "open/")
        self.assertEqual(send("GET", self.url("open/a")).data, b"data")
        self.assertEqual(self.status("open/a", "HEAD"), 200)
        self.assertEqual(self.status("open/link"), 404)
        self.assertIn(self.status("open/../closed"), (400, 404))
        for rest in "closed", "open/private", "?prefix=open/", "open/a?tagging", "open/a?acl", "?lifecycle", "?cors":
            self.assertEqual(self.status(rest), 403, rest)
        self.assertNotIn(b"User 65534", send("GET", self.url("open/private")).data)
        for name in "content-type", "content-disposition":
            self.has_error(send("GET", self.url(f"open/a?response-{name}=text/html")), 400, "InvalidRequest")
        self.assertEqual(send("GET", ENDPOINT + "/").status, 403)
        expected = {"uid": 65534, "gid": 65534, "groups": [], "prefixes": ["open/"], "list": False}
        self.assertEqual(self.listed()["anonymous"], expected)

        self.allow("--prefix", "open/", "--list")
        self.assertIn("open/a", self.listing("list-type=2&prefix=open/"))
        self.assertEqual([self.status(query) for query in ("", "?prefix=open", "?versions")], [403] * 3)
        self.administer("deny-anonymous")
        time.sleep(MAX_AGE)
        self.assertEqual(self.status("open/a"), 403)

    def test_nothing_is_changed_and_no_snapshot_or_upload_is_seen(self):
        self.put("old")
        cairnctl("snapshot", "create", "/" + self.bucket, "s")
        S3.delete_object(**self.at("old"))
        self.put("k")
        upload = S3.create_multipart_upload(**self.at("k"))["UploadId"]
        S3.upload_part(**self.at("k"), UploadId=upload, PartNumber=1, Body=b"part")
        (self.directory / "link").symlink_to(".snapshots/s")
        self.administer("allow-anonymous", "--user", "0", "--list")
        self.assertEqual(self.get(".snapshots/s/old"), b"data")
        for query in "", "list-type=2", "versions", "delimiter=/":
            self.assertEqual(self.listing(query), ["k"])
        self.assertEqual((self.listing("prefix=."), self.status("?prefix=link/")), ([], 409))
        self.assertEqual(self.status("link/old"), 404)
        for rest in (
            ".snapshots/s/old",
            "%2Esnapshots%2Fs/old",
            ".snapshots/s/old?versionId=null",
            "?prefix=.snapshots/",
            "?versions&prefix=.snapshots/s/",
            f".cairn-uploads/{upload}/00001",
            "?uploads",
            f"k?uploadId={upload}",
        ):
            self.assertEqual(self.status(rest), 403, rest)
        copy = {"x-amz-copy-source": f"{self.bucket}/.snapshots/s/old"}
        changes = [("k", "PUT"), ("k", "DELETE"), ("k?uploads", "POST"), ("k", "PUT", copy), ("", "DELETE")]
        self.assertEqual([self.status(*change) for change in changes], [403] * len(changes))
        self.assertEqual(self.get("k"), b"data")

    def test_the_limits_of_prefixes(self):
        self.allow(*["--prefix", "p" * 1024] * 32)
        for prefixes in ["p"] * 33, ["p" * 1025], ["/p"], [""]:
            with self.assertRaises(subprocess.CalledProcessError):
                self.allow(*[f"--prefix={prefix}" for prefix in prefixes])


class Creation(SettingsTest):
    def test_only_an_empty_directory_without_snapshots_is_adopted(self):
        full, emptied, empty = names = [unique() for _ in range(3)]
        for name in names:
            (MOUNT / name).mkdir()
        for name in full, emptied:
            (MOUNT / name / "notes").write_text("for mounts only")
        cairnctl("snapshot", "create", "/" + emptied, "s")
        (MOUNT / emptied / "notes").unlink()
        for name in full, emptied:
            self.refused("BucketAlreadyExists", S3.create_bucket, Bucket=name)
            self.refused("NoSuchBucket", S3.list_objects_v2, Bucket=name)
        S3.create_bucket(Bucket=empty)
        self.assertEqual(S3.list_objects_v2(Bucket=empty)["KeyCount"], 0)

    def test_a_key_that_creates_no_buckets_still_uses_its_own(self):
        key = new_key("--user", "0", "--folder", "/" + self.bucket, "--no-create-buckets")
        limited = client(key=key)
        self.refused("AccessDenied", limited.create_bucket, Bucket=unique())
        limited.create_bucket(Bucket=self.bucket)
        self.put("k", s3=limited)
        self.assertEqual(os.listdir(self.directory), ["k"])
        self.assertRegex(cairnctl("s3", "key", "list"), f"{key['id']}.*  creates no buckets\n")

    def test_a_key_that_creates_no_buckets_deletes_none(self):
        limited = client(key=new_key("--user", "0", "--no-create-buckets"))
        self.refused("AccessDenied", limited.delete_bucket, Bucket=self.bucket)
        S3.delete_bucket(Bucket=self.bucket)

    def test_a_key_can_create_buckets_that_allow_expiry(self):
        self.bucket = unique()
        client(key=new_key("--user", "0", "--allow-expiry", "--day-seconds", "7")).create_bucket(Bucket=self.bucket)
        self.assertEqual(self.listed()["expiry"], {"day_s": 7, "has_rules": False, "key": None})


class Rules(SettingsTest):
    def rules(self):
        return SECOND.get_bucket_lifecycle_configuration(Bucket=self.bucket)["Rules"]

    def test_rules_need_permission_and_are_returned_as_they_were_sent(self):
        tags = [{"Key": "a", "Value": "1"}, {"Key": "b", "Value": ""}]
        rules = [
            rule("a/"),
            rule(Filter={"Tag": tags[0]}, Status="Disabled"),
            rule(Filter={"And": {"Prefix": "b", "Tags": tags, "ObjectSizeGreaterThan": 0, "ObjectSizeLessThan": 9}}),
            rule(Filter={}, Expiration={"Date": datetime.datetime.fromisoformat("2100-01-01T00:00+00:00")}),
            upload_rule("c"),
        ]
        self.refused("AccessDenied", self.set_rules, *rules)
        self.administer("allow-expiry")
        self.refused("AccessDenied", self.set_rules, *rules, s3=client(key=new_key("--user", "1000")))
        for remove in lambda: S3.delete_bucket_lifecycle(Bucket=self.bucket), lambda: self.administer("deny-expiry"):
            self.set_rules(*rules)
            self.assertEqual(self.rules(), rules)
            remove()
            self.refused("NoSuchLifecycleConfiguration", self.rules)

    def test_wrong_rules_and_limits(self):
        self.administer("allow-expiry")
        self.set_rules(*[rule() for _ in range(1000)])
        self.set_rules(*[rule("p" * 1024) for _ in range(100)], rule(ID="i" * 255))
        for code, rules in (
            ("MalformedXML", [rule() for _ in range(1001)]),
            ("InvalidRequest", [rule("p" * 1024) for _ in range(128)]),
            ("InvalidArgument", [rule("p" * 1025)]),
            ("InvalidArgument", [rule(ID="i" * 256)]),
            ("InvalidArgument", [rule()] * 2),
            ("InvalidArgument", [rule(Expiration={"Days": 0})]),
            ("InvalidArgument", [rule(Expiration={"Date": "2100-01-01T00:00:01Z"})]),
            ("InvalidArgument", [rule(Filter={"And": {"ObjectSizeGreaterThan": 5, "ObjectSizeLessThan": 5}})]),
            ("MalformedXML", [rule(Status="enabled")]),
            ("MalformedXML", [rule(Prefix="a")]),
            ("InvalidStorageClass", [rule(Transitions=[{"Days": 1, "StorageClass": "GLACIER"}])]),
        ):
            self.refused(code, self.set_rules, *rules)
        for wrong in "t/", "<And>t/</And>", "<And/>":
            text = f"<Rule><Status>Enabled</Status><Filter>{wrong}</Filter><Expiration><Days>1</Days></Expiration></Rule>"
            document = f"<LifecycleConfiguration>{text}</LifecycleConfiguration>".encode()
            self.has_error(self.raw("PUT", "?lifecycle", document), 400, "MalformedXML")
        self.assertEqual(len(self.rules()), 101)

    def test_responses_name_the_first_rule_that_applies(self):
        self.administer("allow-expiry")
        tagged = rule(ID='a "b"', Filter={"Tag": {"Key": "t", "Value": "1"}})
        self.set_rules(rule("a/", ID="late", Expiration={"Days": 9}), tagged)
        self.assertNotIn("Expiration", self.put("b"))
        for key, tags, name, days in ("a/k", "", "late", 9), ("a/t", "t=1", "a%20%22b%22", 1):
            header = self.put(key, Tagging=tags)["Expiration"]
            head = self.head(key)
            midnight = head["LastModified"].replace(hour=0, minute=0, second=0) + datetime.timedelta(days + 1)
            date = email.utils.formatdate(midnight.timestamp(), usegmt=True)
            self.assertEqual([header, head["Expiration"]], [f'expiry-date="{date}", rule-id="{name}"'] * 2)


class Expiry(SettingsTest):
    def uploads(self):
        return sorted(upload["Key"] for upload in S3.list_multipart_uploads(Bucket=self.bucket).get("Uploads", []))

    def await_expiry(self, key):
        wait_until(f"the expiry of {key}", lambda: not (self.directory / key).exists())

    def test_filters_and_the_permissions_of_the_key_apply(self):
        os.chown(self.directory, 1000, 1000)
        key = new_key("--user", "1000")
        ann = client(key=key)
        kept = ["all/inner/k", "all/roots/k", "all/sticky/k", "other", "size/small", "tag/no"]
        for name in "all/a/b/gone", "all/inner/k", "other", "size/small", "tag/no":
            self.put(name, s3=ann)
        self.put("all/roots/k")
        self.put("all/sticky/k")
        (self.directory / "all/0-closed").mkdir(0o700)
        (self.directory / "all/mounted").mkdir()
        os.chown(self.directory / "all/mounted", 1000, 1000)
        (self.directory / "all/mounted/k").touch()
        (self.directory / "all/sticky").chmod(0o1777)
        cairnctl("s3", "bucket", "add", unique(), f"/{self.bucket}/all/inner")
        (self.directory / "all/from-a-mount").write_text("gone")
        self.put("size/large", b"12345", s3=ann)
        self.put("tag/yes", s3=ann, Tagging="t=1&u=2")
        for name in "up/gone", "stays":
            ann.create_multipart_upload(**self.at(name))
        self.administer("allow-expiry", "--day-seconds", "1")
        self.set_rules(
            rule("all/"),
            rule("other", Status="Disabled"),
            rule("other", Expiration={"Days": 1000}),
            rule(Filter={"And": {"Prefix": "size/", "ObjectSizeGreaterThan": 4}}),
            rule(Filter={"Tag": {"Key": "t", "Value": "1"}}),
            upload_rule("up/"),
            s3=ann,
        )
        wait_until("the expiry of the upload", lambda: self.uploads() == ["stays"])
        self.await_expiry("all/a")
        self.assertEqual(self.keys(), sorted([*kept, "all/0-closed/", "all/mounted/"]))
        self.assertEqual(self.listed()["expiry"], {"day_s": 1, "has_rules": True, "key": key["name"]})

    def test_immutable_and_append_only_files_resist_requests_and_rules(self):
        for flag in "a", "i":
            self.put(flag, b"kept")
            subprocess.run(["chattr", f"+{flag}", self.directory / flag], check=True)
            self.addCleanup(subprocess.run, ["chattr", f"-{flag}", self.directory / flag], check=True)
            self.refused("AccessDenied", self.put, flag)
            self.refused("AccessDenied", S3.delete_object, **self.at(flag))
            tags = {"TagSet": [{"Key": "t", "Value": "1"}]}
            self.refused("AccessDenied", S3.put_object_tagging, **self.at(flag), Tagging=tags)
        self.put("later")
        self.administer("allow-expiry", "--day-seconds", "1")
        self.set_rules(rule())
        self.await_expiry("later")
        self.assertEqual([(self.directory / flag).read_bytes() for flag in "ai"], [b"kept"] * 2)

    def test_a_flag_on_an_empty_directory_or_on_its_parent_denies_the_removal(self):
        (self.directory / "outer/inner").mkdir(parents=True)
        for name in "outer", "outer/inner":
            subprocess.run(["chattr", "+a", self.directory / name], check=True)
            try:
                self.refused("AccessDenied", S3.delete_object, **self.at("outer/inner/"))
                self.refused("AccessDenied", S3.delete_bucket, Bucket=self.bucket)
            finally:
                subprocess.run(["chattr", "-a", self.directory / name], check=True)

    def test_a_removed_key_deletes_nothing_and_a_fresh_copy_is_not_old(self):
        key = new_key("--user", "0")
        self.administer("allow-expiry")
        self.set_rules(rule(), s3=client(key=key))
        self.put("k")
        cairnctl("s3", "key", "remove", key["name"])
        cairnctl("s3", "key", "create", key["name"], "--user", "0")
        self.administer("allow-expiry", "--day-seconds", "1", "--yes")
        time.sleep(MAX_AGE + 2)
        self.assertNotIn("Expiration", self.head("k"))
        self.assertEqual(self.listed()["expiry"], {"day_s": 1, "has_rules": True, "key": None})

        copy = self.directory / "copy"
        copy.write_text("as cp -p leaves it")
        os.utime(copy, (0, 0))
        self.set_rules(rule("k"), rule("copy", Expiration={"Days": 1000}))
        self.await_expiry("k")
        self.assertTrue(copy.exists())

    def test_the_files_of_a_renamed_directory_are_new_and_expire_although_it_is_busy(self):
        self.put("project/deep/k")
        self.put("trash/old")
        self.administer("allow-expiry", "--day-seconds", "1")
        time.sleep(7)
        moved = time.time()
        (self.directory / "project").rename(self.directory / "trash/project")

        def is_gone(key):
            for busy in ".", "trash", "trash/project":
                (self.directory / busy / unique()).mkdir()
            return not (self.directory / key).exists()

        self.assertFalse(is_gone("trash/old"))
        self.set_rules(rule("trash/", Expiration={"Days": 6}))
        wait_until("the expiry of the moved file", lambda: is_gone("trash/project/deep/k"))
        self.assertGreater(time.time() - moved, 6)
        wait_until("the expiry of the other file", lambda: is_gone("trash/old"))

    def test_a_pass_ends_when_its_bucket_leaves_the_folder_of_the_key(self):
        folder, self.bucket = MOUNT / unique(), unique()
        folder.mkdir()
        s3 = client(key=new_key("--user", "0", "--folder", "/" + folder.name))
        s3.create_bucket(Bucket=self.bucket)
        self.directory, moved = folder / self.bucket, MOUNT / unique()
        for number in range(1500):
            (self.directory / f"{number:04}").touch()
        self.administer("allow-expiry", "--day-seconds", "1")
        time.sleep(MAX_AGE + 1)
        self.set_rules(rule(), s3=s3)
        self.await_expiry("0000")
        self.directory.rename(moved)
        left = len(os.listdir(moved))
        time.sleep(3)
        # Only the deletions that were in flight may finish.
        self.assertGreaterEqual(len(os.listdir(moved)), left - 16)
