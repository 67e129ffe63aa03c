"""Failures that other S3 gateways have had, or that follow from sharing files with mounts.

races.py tests the first one, in which two conditional writers both succeed.
"""

import os
import shutil
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import ClientError
from support import (
    MIB,
    MOUNT,
    S3,
    SECOND,
    BucketTest,
    begin,
    client,
    encoded,
    finish,
    md5_etag,
    send,
    sign,
    unique,
    wait_until,
)


class MustNotHappen(BucketTest):
    def begin_put(self, key, length, start):
        connection = begin(
            "PUT", self.url(key), dict(sign("PUT", self.url(key), {"Content-Length": str(length)}).headers)
        )
        connection.send(start)
        return connection

    def used(self, what):
        return int(os.getxattr(self.directory, f"cairn.r{what}"))

    def test_2_an_unsigned_header_turns_a_presigned_put_into_a_copy(self):
        self.put("secret")
        source = f"{self.bucket}/secret"
        for version in ("s3v4", "s3"):
            url = client(signature_version=version).generate_presigned_url("put_object", self.at("k"))
            self.assertEqual(send("PUT", url, headers={"x-amz-copy-source": source}).status, 403)
            self.assertEqual(send("PUT", f"{url}&x-amz-copy-source={source}").status, 403)
            self.assertEqual(send("PUT", f"{url}&tagging&tagging").status, 400)
            self.assertEqual(send("PUT", url, headers={"x-amz-meta-a": b"\xff"}).status, 400)
        signed = dict(sign("PUT", self.url("k")).headers)
        self.has_error(send("PUT", self.url("k"), headers={**signed, "x-amz-copy-source": source}), 403, "AccessDenied")
        self.assertEqual(self.keys(), ["secret"])

    def test_3_framing_is_stored_or_a_range_has_the_checksum_of_the_whole(self):
        data = os.urandom(3 * MIB)
        chunk, trailer = b"%x\r\n%b\r\n0\r\n" % (len(data), data), b"x-amz-checksum-crc32:%b\r\n\r\n"
        body = chunk + trailer % encoded(zlib.crc32(data).to_bytes(4, "big")).encode()
        headers = {"Content-Encoding": "aws-chunked", "x-amz-trailer": "x-amz-checksum-crc32"}
        headers |= {"x-amz-decoded-content-length": str(len(data))}
        streaming = {**headers, "X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER"}
        self.has_error(self.raw("PUT", "k", body, headers), 400, "InvalidRequest")
        self.has_error(self.raw("PUT", "k", chunk + trailer % b"AAAAAA==", streaming), 400, "BadDigest")
        self.has_error(self.raw("PUT", "k", chunk + b"\r\n", streaming), 400, "InvalidRequest")
        self.has_error(self.raw("PUT", "k", body[: 2 * MIB], streaming), 400, "IncompleteBody")
        for length in (len(data) - 1, len(data) + 1):
            wrong = {**streaming, "x-amz-decoded-content-length": str(length)}
            self.has_error(self.raw("PUT", "k", body, wrong), 400, "IncompleteBody")
        self.assertEqual(self.keys(), [])
        self.assertEqual(self.raw("PUT", "k", body, streaming).status, 200)
        self.assertEqual((self.directory / "k").read_bytes(), data)
        whole = self.head("k", ChecksumMode="ENABLED")
        self.assertTrue("ChecksumCRC32" in whole and "ContentEncoding" not in whole)
        self.assertNotIn("ChecksumCRC32", self.head("k", ChecksumMode="ENABLED", Range="bytes=0-9"))

    def test_4_a_listing_is_out_of_order_or_its_pages_loop(self):
        keys = ["a-b/x", "a.b", "a/x", "a0"]
        for key in keys:
            self.put(key)
        self.assertEqual(self.keys(PaginationConfig={"PageSize": 1}), keys)
        self.assertEqual(self.keys(StartAfter="a-b/x"), keys[1:])

    def test_5_an_acknowledged_object_is_missing_or_has_another_name(self):
        keys = sorted(
            ["a", "b/c", " ", "%2F", "+", "e\u0301", "\u00e9", "x\n\x01", "n" * 255, "\\", "<&>"], key=str.encode
        )
        for key in keys:
            self.put(key, key.encode())
        for key in ("a/b", "a/", "b"):
            self.refused("PathConflict", self.put, key, b"")
        for key in ("x//y", "/x", "x/./y", "x\0", ".cairn-uploads/x"):
            self.refused("InvalidArgument", self.put, key)
        self.refused("KeyTooLongError", self.put, "n" * 256)
        self.assertEqual(self.keys(), keys)
        self.assertEqual([(self.directory / key).read_bytes().decode() for key in keys], keys)

    def test_6_a_file_has_no_etag_or_keeps_it_after_a_write(self):
        def etag(key):
            listed = S3.list_objects_v2(Bucket=self.bucket, Prefix=key)["Contents"][0]["ETag"]
            self.assertEqual(listed, self.head(key, SECOND)["ETag"])
            return listed

        self.put("k")
        (self.directory / "k").rename(self.directory / "renamed")
        self.assertEqual(etag("renamed"), md5_etag(b"data"))
        shutil.copy2(self.directory / "renamed", self.directory / "copied")
        etags, times = [etag("copied")], (self.directory / "renamed").stat()
        with open(self.directory / "renamed", "r+b", buffering=0) as file:
            for _ in range(3):
                file.write(b"x")
                os.utime(file.fileno(), ns=(times.st_atime_ns, times.st_mtime_ns))
                etags.append(etag("renamed"))
        self.assertEqual(len(set(etags)), 4)
        for tag in etags:
            self.assertRegex(tag, '^"[0-9a-f]{32}-1"$')
        self.assertNotIn("ChecksumCRC32", self.head("renamed", ChecksumMode="ENABLED"))

    def test_7_a_delete_removes_a_users_directory_or_another_object(self):
        self.put("work/", b"")
        self.put("work/made/for/k")
        self.put("file")
        for key in ("work", "work/made", "work/made/", "file/", "file/k"):
            S3.delete_object(**self.at(key))
        self.assertEqual(self.keys(), ["file", "work/", "work/made/for/k"])
        S3.delete_object(**self.at("work/made/for/k"))
        self.assertEqual((os.listdir(self.directory / "work"), self.keys()), ([], ["file", "work/"]))

    def test_7_a_put_loses_its_directory_to_a_delete(self):
        def churn(number):
            s3, data = (S3, SECOND)[number % 2], os.urandom((10, 10_000)[number // 2])
            for _ in range(25):
                self.put(f"a/b/{number}", data, s3)
                self.assertEqual(self.get(f"a/b/{number}", s3), data)
                s3.delete_object(**self.at(f"a/b/{number}"))

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(churn, range(4)))
        self.assertEqual(os.listdir(self.directory), [])

    def test_8_a_put_revives_a_deleted_bucket(self):
        connection = self.begin_put("d/k", 3 * MIB, os.urandom(2 * MIB))
        wait_until("the unnamed file", lambda: self.used("bytes") > 0)
        SECOND.delete_bucket(Bucket=self.bucket)
        connection.send(bytes(MIB))
        self.has_error(finish(connection), 404, "NoSuchBucket")
        self.assertFalse(self.directory.exists())
        self.refused("NoSuchBucket", self.put, "k")

    def test_8_a_put_answers_with_the_etag_of_another(self):
        barrier = threading.Barrier(6)

        def put(number):
            data = os.urandom(number * 2000 + 1)
            barrier.wait(60)
            self.assertEqual(self.put("k", data, (S3, SECOND)[number % 2])["ETag"], md5_etag(data))
            response = S3.get_object(**self.at("k"))
            self.assertEqual(response["ETag"], md5_etag(response["Body"].read()))

        with ThreadPoolExecutor(6) as pool:
            for _ in range(10):
                list(pool.map(put, range(6)))

    def test_9_a_failed_upload_leaves_files(self):
        """The class Expiry in multipart.py tests abandoned multipart uploads."""
        connection = self.begin_put("d/k", 9 * MIB, os.urandom(6 * MIB))
        wait_until("the unnamed file", lambda: self.used("bytes") > 0)
        self.assertEqual(os.listdir(self.directory), [])
        connection.close()
        with self.assertRaises(ClientError):
            self.put("d/k", os.urandom(MIB), ChecksumCRC32="AAAAAA==")
        wait_until("the end of the unnamed files", lambda: self.used("bytes") == 0)
        self.assertEqual(os.listdir(self.directory), [])

    def test_10_a_key_or_a_link_leads_out_of_the_bucket(self):
        outside = MOUNT / unique()
        outside.mkdir()
        (outside / "secret").write_bytes(b"secret")
        (self.directory / "directory").symlink_to(f"../{outside.name}")
        (self.directory / "file").symlink_to(f"../{outside.name}/secret")
        os.mkfifo(self.directory / "pipe")
        self.assertEqual((self.keys(), self.keys(Prefix="../")), ([], []))
        self.refused("UnlistablePath", self.keys, Prefix="directory/")
        for key in ("file", "directory/secret", "pipe"):
            self.refused("NoSuchKey", self.get, key)
            self.refused("NoSuchKey", S3.copy_object, **self.at("copy"), CopySource=self.at(key))
            S3.delete_object(**self.at(key))
        upwards = f"../{outside.name}/secret"
        self.assertEqual([self.raw(method, upwards).status for method in ("GET", "PUT", "DELETE")], [404, 400, 204])
        self.refused("NoSuchKey", S3.copy_object, **self.at("copy"), CopySource=self.at(upwards))
        self.refused("PathConflict", self.put, "directory/new")
        self.assertEqual(len(os.listdir(self.directory)), 3)
        self.put("file")
        self.assertEqual([(path.name, path.read_bytes()) for path in outside.iterdir()], [("secret", b"secret")])

    def test_10_a_get_completes_with_mixed_bytes(self):
        data = os.urandom(MIB) * 32

        def download_during(change):
            self.put("k", data)
            connection = begin("GET", self.url("k"), dict(sign("GET", self.url("k")).headers))
            self.addCleanup(connection.close)
            response = connection.getresponse()
            change()
            return response.read()

        def overwrite():
            with open(self.directory / "k", "r+b") as file:
                file.write(b"new")
                file.seek(len(data) - 3)
                file.write(b"new")

        # The overwritten blocks are still in use elsewhere in the file.
        self.assertTrue(download_during(overwrite) == data)
        for replace in (lambda: self.put("k"), lambda: self.put("k", s3=SECOND), (self.directory / "k").unlink):
            self.assertTrue(download_during(replace) == data)
