"""Objects whose files a mount makes or changes."""

import hashlib
import http.client
import os
import shutil
import threading

from support import (
    MIB,
    S3,
    SECOND,
    BucketTest,
    begin,
    client,
    counter,
    md5_etag,
    new_key,
    sign,
    wait_until,
)

HEADERS = {"Metadata": {"mtime": "1", "color": "red"}, "ContentEncoding": "gzip", "ContentType": "text/csv"}
OTHER = client(key=new_key("--user", "1002:1002", "--folder", "/"))


class Metadata(BucketTest):
    def shown(self, key):
        response = self.head(key, SECOND)
        return (response["Metadata"], response.get("ContentEncoding"), response["ContentType"])

    def edit(self, key):
        with open(self.directory / key, "r+b") as file:
            file.write(b"X")

    def update(self, key, s3=S3, **more):
        return s3.copy_object(**self.at(key), CopySource=self.at(key), MetadataDirective="REPLACE", **more)

    def test_a_write_ends_the_metadata_that_describes_the_data(self):
        self.put("single", **HEADERS)
        upload = {**self.at("parts"), "UploadId": S3.create_multipart_upload(**self.at("parts"), **HEADERS)["UploadId"]}
        parts = [{"PartNumber": 1, "ETag": S3.upload_part(**upload, PartNumber=1, Body=b"data")["ETag"]}]
        S3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        (self.directory / "updated").write_bytes(b"data")
        self.update("updated", **HEADERS)
        for key in ("single", "parts", "updated"):
            self.assertEqual(self.shown(key), (HEADERS["Metadata"], "gzip", "text/csv"))
            self.edit(key)
            S3.copy_object(**self.at("copy"), CopySource=self.at(key))
            self.assertEqual([self.shown(key), self.shown("copy")], [({}, None, "text/csv")] * 2)
            os.setxattr(self.directory / key, "user.s3.headers", b"x-amz-meta-color: blue\n")
            self.assertEqual(self.shown(key)[0], {"color": "blue"})

    def test_s3cmd_gets_the_md5_of_a_changed_file_of_up_to_256_mib(self):
        self.put("k", Metadata={"s3cmd-attrs": "md5:0/mtime:1"})
        os.truncate(self.directory / "k", 256 * MIB)
        with open(self.directory / "k", "rb") as file:
            md5 = hashlib.file_digest(file, "md5").hexdigest()
        self.assertEqual(self.head("k")["Metadata"], {"s3cmd-attrs": f"md5:{md5}"})
        os.truncate(self.directory / "k", 256 * MIB + 1)
        self.assertEqual(self.head("k")["Metadata"], {})

    def test_a_copy_on_a_mount_keeps_all_but_times_and_hashes(self):
        self.put("k", **HEADERS)
        shutil.copy2(self.directory / "k", self.directory / "copy")
        self.assertEqual(self.shown("copy"), ({"color": "red"}, "gzip", "text/csv"))

    def test_a_copy_onto_itself_keeps_the_file(self):
        self.directory.chmod(0o777)
        self.put("k", **HEADERS)
        path = self.directory / "k"
        os.chown(path, 1000, 1000)
        path.chmod(0o600)
        os.link(path, self.directory / "link")
        os.utime(path, (1, 1))
        before = path.stat()
        for more in ({}, {"ChecksumAlgorithm": "SHA256"}):
            result = self.update("k", Metadata={"mtime": "2"}, **more)["CopyObjectResult"]
            self.assertEqual((result["ETag"], self.head("k")["Metadata"]), (md5_etag(b"data"), {"mtime": "2"}))
            # The mode, the inode, the device, the links, the owner, the group and the size.
            self.assertEqual(path.stat()[:7], before[:7])
            self.assertGreater(path.stat().st_mtime, 1)
        self.assertEqual(self.get("k", ChecksumMode="ENABLED"), b"data")
        self.refused("AccessDenied", self.get, "k", OTHER)
        self.refused("PreconditionFailed", self.update, "k", IfNoneMatch="*")
        path.chmod(0o644)
        self.refused("AccessDenied", self.update, "k", OTHER)

    def test_a_listing_hides_the_md5_of_an_unreadable_file(self):
        self.directory.chmod(0o755)
        self.put("closed")
        self.put("open")
        (self.directory / "closed").chmod(0o600)
        closed, opened = OTHER.list_objects_v2(Bucket=self.bucket)["Contents"]
        self.assertRegex(closed["ETag"], '-1"$')
        self.assertEqual(opened["ETag"], md5_etag(b"data"))

    def test_the_extension_gives_the_type_and_no_script_runs_unless_a_type_was_chosen(self):
        def seen(rest):
            headers = self.raw("GET", rest).headers
            return (headers["Content-Type"], headers["Content-Security-Policy"], headers["X-Content-Type-Options"])

        for name, kind, policy in (
            ("a.PNG", "image/png", None),
            ("a.pdf", "application/pdf", None),
            ("a.html", "text/html", "sandbox"),
            ("a.xhtml", "application/xhtml+xml", "sandbox"),
            ("a.svg", "image/svg+xml", "sandbox"),
            ("a.xml", "text/xml", "sandbox"),
            ("html", "application/octet-stream", None),
        ):
            (self.directory / name).write_bytes(b"<html>")
            self.assertEqual(seen(name), (kind, policy, "nosniff"))
        self.put("page.png", ContentType="text/html")
        self.assertEqual(seen("page.png"), ("text/html", None, None))
        self.assertEqual(seen("a.html?response-content-type=text%2Fhtml"), ("text/html", None, None))


class ChangingFiles(BucketTest):
    def begin_get(self, key):
        connection = begin("GET", self.url(key), dict(sign("GET", self.url(key)).headers))
        self.addCleanup(connection.close)
        return connection.getresponse()

    def test_a_download_is_cut_off_once_its_data_is_gone(self):
        data, deleted = os.urandom(64 * MIB), "cairn_chunk_deleted_blocks_total"
        (self.directory / "k").write_bytes(data)
        response, before = self.begin_get("k"), counter("CHUNK", deleted)
        with open(self.directory / "k", "r+b") as file:
            file.write(bytes(len(data)))
            os.fsync(file.fileno())
        wait_until("the deletion of the old blocks", lambda: counter("CHUNK", deleted) >= before + 16)
        with self.assertRaises(http.client.IncompleteRead) as caught:
            response.read()
        self.assertTrue(data.startswith(caught.exception.partial))

    def test_a_download_outlasts_appends(self):
        data = os.urandom(24 * MIB)
        with open(self.directory / "log", "ab", buffering=0) as log:
            log.write(data)
            os.truncate(log.fileno(), len(data) + MIB)
            log.write(b"after a hole")
            response = self.begin_get("log")
            log.write(b"later")
            self.assertTrue(response.read() == data + bytes(MIB) + b"after a hole")

    def test_a_file_that_never_rests_is_read_and_copied(self):
        path, stop = self.directory / "log", threading.Event()
        path.write_bytes(os.urandom(3 * MIB))

        def append():
            with open(path, "ab", buffering=0) as log:
                while not stop.wait(0.002):
                    log.write(os.urandom(50))

        writer, seen = threading.Thread(target=append), []
        writer.start()
        try:
            for _ in range(4):
                S3.copy_object(**self.at("copy"), CopySource=self.at("log"))
                seen += [self.get("log"), self.get("copy")]
                self.assertEqual(len(self.get("log", Range="bytes=-100")), 100)
        finally:
            stop.set()
            writer.join()
        final = path.read_bytes()
        self.assertTrue(all(len(data) >= 3 * MIB and final.startswith(data) for data in seen))
