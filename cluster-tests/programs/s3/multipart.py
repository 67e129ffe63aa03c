"""Multipart uploads."""

import hashlib
import os
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from botocore.exceptions import ClientError
from support import (
    MIB,
    S3,
    SECOND,
    BucketTest,
    cairnctl,
    client,
    counter,
    encoded,
    new_key,
    wait_until,
)

FIRST = os.urandom(5 * MIB)


class UploadTest(BucketTest):
    def start(self, key="k", **more):
        return {
            **self.at(key),
            "UploadId": S3.create_multipart_upload(**self.at(key), **more)["UploadId"],
        }

    def add(self, upload, number, data, s3=S3, **more):
        return {
            "PartNumber": number,
            "ETag": s3.upload_part(**upload, PartNumber=number, Body=data, **more)[
                "ETag"
            ],
        }

    def copy(self, upload, number, first, last):
        source = {"CopySource": self.at("source"), "CopySourceRange": f"bytes={first}-{last}"}
        result = S3.upload_part_copy(**upload, PartNumber=number, **source)
        return {"PartNumber": number, "ETag": result["CopyPartResult"]["ETag"]}

    def complete(self, upload, parts, s3=S3, **more):
        return s3.complete_multipart_upload(
            **upload, MultipartUpload={"Parts": parts}, **more
        )

    def uploads(self, **more):
        pages = S3.get_paginator("list_multipart_uploads").paginate(
            Bucket=self.bucket, **more
        )
        return [
            (entry["Key"], entry["UploadId"])
            for page in pages
            for entry in page.get("Uploads", [])
        ]


class Transferred(NamedTuple):
    sent: float
    read: float


def transferred():
    """Returns the block bytes of both gateways. The chunk server counts the mount too, and misses local reads."""
    names = ("cairn_mount_put_bytes_total", "cairn_mount_get_bytes_total")
    return Transferred(*(counter("FIRST", name) + counter("SECOND", name) for name in names))


class Transfers(UploadTest):
    """This test needs gateways that have read nothing yet, because their read-ahead outlasts a request."""

    def test_completions_and_copies_neither_send_nor_read_blocks(self):
        uploaded, pieces = self.start("uploaded"), [FIRST + b"odd", FIRST[::-1], b"end"]
        parts = [self.add(uploaded, *part) for part in zip((1, 2, 3), pieces, (S3, SECOND, S3))]
        data = os.urandom(5 * MIB + 100)
        with open(self.directory / "source", "wb", buffering=0) as file:
            # The second fsync stores its bytes inline. The mount rewrites them as a block when the copy begins.
            for piece in (data[:-100], data[-100:]):
                file.write(piece)
                os.fsync(file.fileno())
        before = transferred()
        self.assertGreater(before.sent, 10 * MIB)

        self.complete(uploaded, parts, SECOND)
        S3.copy_object(**self.at("copy"), CopySource=self.at("uploaded"))
        ranges = self.start("ranges")
        self.refused("InvalidRange", self.copy, ranges, 1, 0, len(data))
        self.complete(ranges, [self.copy(ranges, 1, 3, len(data) - 1), self.copy(ranges, 2, 1, 9000)])
        self.assertEqual(transferred(), before)

        self.assertTrue(self.get("ranges") == data[3:] + data[1:9001])
        self.assertTrue(self.get("copy", SECOND) == b"".join(pieces))
        self.assertGreater(transferred().read, 10 * MIB)


class Uploads(UploadTest):
    def test_any_gateway_continues_and_completes_an_upload(self):
        upload, pieces = (
            self.start("d/k", Metadata={"a": "1"}, Tagging="t=1"),
            [FIRST + b"odd", FIRST[::-1], b"end"],
        )
        self.add(upload, 7, b"replaced")
        self.add(upload, 8, b"not listed")
        parts = [
            self.add(upload, *part)
            for part in zip((1, 7, 10_000), pieces, (S3, SECOND, S3))
        ]
        pages = S3.get_paginator("list_parts").paginate(
            **upload, PaginationConfig={"PageSize": 3}
        )
        self.assertEqual(
            [[part["PartNumber"] for part in page["Parts"]] for page in pages],
            [[1, 7, 8], [10_000]],
        )
        self.assertEqual(self.keys(), [])
        etag = self.complete(upload, parts, SECOND)["ETag"]
        S3.copy_object(**self.at("copy"), CopySource=self.at("d/k"))
        self.assertEqual(
            etag,
            f'"{hashlib.md5(b"".join(hashlib.md5(piece).digest() for piece in pieces)).hexdigest()}-3"',
        )
        self.assertEqual(
            self.complete(upload, parts, IfNoneMatch="*")["ETag"],
            etag,
            "a repeated completion succeeds",
        )
        self.refused("NoSuchUpload", self.complete, upload, parts[:1])
        self.assertEqual(sorted(os.listdir(self.directory)), ["copy", "d"])
        self.assertEqual((self.directory / "d/k").read_bytes(), b"".join(pieces))
        self.assertEqual(self.get("copy"), b"".join(pieces))
        self.assertEqual(
            [self.get("d/k", PartNumber=number) for number in (1, 2, 3)], pieces
        )
        self.refused("InvalidPart", self.get, "d/k", PartNumber=4)
        self.assertEqual(
            (
                self.head("d/k")["Metadata"],
                self.head("d/k", PartNumber=1)["PartsCount"],
            ),
            ({"a": "1"}, 3),
        )
        with open(self.directory / "d/k", "ab") as file:
            file.write(b"more")
        self.refused("InvalidPart", self.get, "d/k", PartNumber=2)

    def test_a_wrong_completion_changes_nothing(self):
        upload = self.start()
        for number in (0, 10_001):
            self.refused("InvalidArgument", self.add, upload, number, b"")
        small, first, last = (
            self.add(upload, 1, FIRST[1:]),
            self.add(upload, 2, FIRST),
            self.add(upload, 3, b""),
        )
        self.refused("EntityTooSmall", self.complete, upload, [small, last])
        self.refused("InvalidPartOrder", self.complete, upload, [last, first])
        self.refused("InvalidPartOrder", self.complete, upload, [first, first])
        self.refused(
            "InvalidPart", self.complete, upload, [{**first, "ETag": small["ETag"]}]
        )
        self.refused("InvalidRequest", self.complete, upload, [first], MpuObjectSize=1)
        self.refused("NoSuchUpload", self.complete, {**upload, "Key": "other"}, [first])
        self.refused(
            "NoSuchUpload", self.complete, {**upload, "UploadId": ".."}, [first]
        )
        etag = self.put("k")["ETag"]
        self.refused(
            "PreconditionFailed", self.complete, upload, [first], IfNoneMatch="*"
        )
        (self.directory / ".cairn-uploads" / upload["UploadId"] / "00001").write_bytes(
            b"changed"
        )
        self.refused("InvalidPart", self.complete, upload, [small])
        self.assertEqual(self.get("k"), b"data")
        self.complete(upload, [first, last], IfMatch=etag, MpuObjectSize=len(FIRST))
        self.assertEqual(self.get("k"), FIRST)

    def test_checksums_of_the_whole_and_of_the_parts(self):
        pieces = [FIRST, b"end"]
        whole = encoded(zlib.crc32(b"".join(pieces)).to_bytes(4, "big"))
        composite = (
            encoded(
                hashlib.sha256(
                    b"".join(hashlib.sha256(piece).digest() for piece in pieces)
                ).digest()
            )
            + "-2"
        )
        for name, kind, value in (
            ("CRC32", "FULL_OBJECT", whole),
            ("SHA256", "COMPOSITE", composite),
        ):
            upload, field = (
                self.start(ChecksumAlgorithm=name, ChecksumType=kind),
                "Checksum" + name,
            )
            self.refused(
                "InvalidRequest", self.add, upload, 1, b"", ChecksumAlgorithm="SHA1"
            )
            parts = [
                self.add(upload, number, piece, ChecksumAlgorithm=name)
                for number, piece in enumerate(pieces, 1)
            ]
            self.refused(
                "BadDigest", self.complete, upload, parts, **{field: "AAAAAA=="}
            )
            self.assertEqual(
                self.complete(upload, parts, **{field: value})[field], value
            )
            found = S3.get_object_attributes(
                **self.at("k"), ObjectAttributes=["Checksum", "ObjectParts", "ETag"]
            )
            self.assertEqual(found["ETag"], self.head("k")["ETag"].strip('"'))
            self.assertEqual(found["Checksum"], {field: value, "ChecksumType": kind})
            self.assertEqual(
                [part["Size"] for part in found["ObjectParts"]["Parts"]],
                [len(FIRST), 3],
            )
            # boto3 compares the data with the checksum in the response.
            self.assertEqual(
                (self.get("k"), self.get("k", PartNumber=2)), (b"".join(pieces), b"end")
            )

    def test_parts_are_copied_from_any_offset(self):
        data = FIRST + FIRST[:100]
        with open(self.directory / "source", "wb") as file:
            file.write(data)
            os.fsync(file.fileno())
        upload = self.start()
        self.refused("InvalidRange", self.copy, upload, 1, 0, len(data))
        self.complete(upload, [self.copy(upload, 1, 3, len(data) - 1), self.copy(upload, 2, 1, 9000)])
        self.assertEqual(self.get("k"), data[3:] + data[1:9001])
        upload = self.start(ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
        result = self.complete(upload, [self.copy(upload, 1, 5, 7)])
        self.assertEqual(
            result["ChecksumCRC32"], encoded(zlib.crc32(data[5:8]).to_bytes(4, "big"))
        )

    def test_a_copy_in_parts_has_the_right_etag_or_one_that_is_no_hash(self):
        upload = self.start("source")
        etag = self.complete(upload, [self.add(upload, 1, FIRST), self.add(upload, 2, FIRST[::-1])])["ETag"]

        def copied(*ranges):
            copy = self.start()
            parts = [self.copy(copy, number, start, end - 1) for number, (start, end) in enumerate(ranges, 1)]
            result = self.complete(copy, parts)["ETag"]
            self.assertEqual([self.complete(copy, parts)["ETag"], self.head("k")["ETag"]], [result, result])
            return result

        first, second = (0, 5 * MIB), (5 * MIB, 10 * MIB)
        self.assertEqual(copied(first, second), etag)
        others = [copied(second, first), copied(first), copied((0, 6 * MIB), (6 * MIB, 10 * MIB))]
        self.assertEqual(len(set(others)), 3)
        for other in others:
            self.assertRegex(other, '^"[0-9a-f]{24}-1"$')

    def test_the_location_is_the_url_of_the_object(self):
        for s3 in (S3, SECOND):
            upload = self.start("d/a é")
            location = self.complete(upload, [self.add(upload, 1, b"data")], s3)["Location"]
            self.assertEqual(location, f"{s3.meta.endpoint_url}/{self.bucket}/d/a%20%C3%A9")

    def test_uploads_are_listed_by_key(self):
        longest = "/".join(["n" * 204] * 5)
        started = [self.start(key) for key in ("b", "a/2", longest, "b", "a-1", "a/1")]
        expected = sorted((upload["Key"], upload["UploadId"]) for upload in started)
        for size in (1, 4, 1000):
            self.assertEqual(
                self.uploads(PaginationConfig={"PageSize": size}), expected
            )
        page = S3.list_multipart_uploads(Bucket=self.bucket, Prefix="a", Delimiter="/")
        self.assertEqual(
            ([entry["Key"] for entry in page["Uploads"]], page["CommonPrefixes"]),
            (["a-1"], [{"Prefix": "a/"}]),
        )
        for upload in started:
            SECOND.abort_multipart_upload(**upload)
        self.refused("NoSuchUpload", self.add, started[0], 1, b"late")
        self.assertEqual(os.listdir(self.directory), [])

    def test_an_upload_under_the_key_of_a_directory_gets_no_data(self):
        upload = self.start("d/")
        self.assertEqual(self.uploads(), [("d/", upload["UploadId"])])
        for data in (b"small", bytes(10_000)):
            self.refused("InvalidArgument", self.add, upload, 1, data)
        self.refused(
            "InvalidArgument", self.complete, upload, [{"PartNumber": 1, "ETag": "0"}]
        )
        S3.abort_multipart_upload(**upload)
        self.assertEqual(os.listdir(self.directory), [])

    def test_objects_fit_into_a_quota_together_with_their_parts(self):
        cairnctl("quota", "set", f"/{self.bucket}", "--bytes", "11M")
        uploads = [self.start(key, Metadata={"a": "1"}) for key in "ab"]
        parts = [
            [self.add(upload, 1, FIRST), self.add(upload, 2, b"end")]
            for upload in uploads
        ]
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(self.complete, uploads, parts))
        self.assertEqual(
            [self.get(key) == FIRST + b"end" for key in "ab"], [True, True]
        )

    def test_an_object_that_cannot_fit_keeps_its_parts(self):
        upload = self.start()
        parts = [self.add(upload, 1, FIRST, SECOND)]
        # The table of the parts needs a few bytes more than the data.
        cairnctl("quota", "set", f"/{self.bucket}", "--bytes", "5M")
        self.refused("QuotaExceeded", self.complete, upload, parts)
        cairnctl("quota", "set", f"/{self.bucket}", "--bytes", "5121K")
        self.complete(upload, parts)
        self.assertTrue(self.get("k") == FIRST)

    def test_parts_count_towards_the_quota_of_their_destination(self):
        inner = self.directory / "a/inner"
        inner.mkdir(parents=True)
        cairnctl("quota", "set", f"/{self.bucket}/a/inner", "--bytes", "6M")
        self.put("source", FIRST)
        upload, outer = self.start("a/inner/b/k"), self.start("a/k")
        part = self.add(upload, 1, FIRST, SECOND)
        self.refused(
            "QuotaExceeded",
            S3.upload_part_copy,
            **upload,
            PartNumber=2,
            CopySource=self.at("source"),
        )
        self.assertEqual(
            self.uploads(),
            [(each["Key"], each["UploadId"]) for each in (upload, outer)],
        )
        self.complete(upload, [part])
        self.assertEqual(
            (self.get("a/inner/b/k") == FIRST, os.listdir(inner)), (True, ["b"])
        )

        moved = self.start("a/inner/k")
        inner.rename(self.directory / "a/renamed")
        SECOND.abort_multipart_upload(**moved)
        self.assertEqual(os.listdir(self.directory / "a/renamed"), ["b"])

    def test_a_repeated_completion_publishes_the_object_once(self):
        upload = self.start()
        self.put("source", FIRST)
        copy = {**upload, "CopySource": self.at("source")}
        parts = [
            {
                "PartNumber": number,
                "ETag": S3.upload_part_copy(**copy, PartNumber=number)[
                    "CopyPartResult"
                ]["ETag"],
            }
            for number in range(1, 41)
        ]
        before = counter("META", "cairn_namespace_commands_total", "copy_range")
        with ThreadPoolExecutor(4) as pool:
            etags = set(
                pool.map(lambda _: self.complete(upload, parts)["ETag"], range(4))
            )
        copies = (
            counter("META", "cairn_namespace_commands_total", "copy_range") - before
        )
        self.assertEqual(
            (len(etags), copies, self.get("k", PartNumber=40) == FIRST), (1, 40, True)
        )


class Restricted(UploadTest):
    """This test takes root away from the gateways, so it needs a cluster of its own."""

    def test_an_upload_works_wherever_a_put_works(self):
        home = self.directory / "homes/ann"
        home.mkdir(parents=True)
        os.chown(home, 1000, 1000)
        self.directory.chmod(0o755)
        ann = client(key=new_key("--user", "1000"))
        cairnctl("grant", "add", "gateway1", "--gateway", "--squash-root")

        def is_restricted():
            try:
                self.put("homes/ann/small", s3=ann)
            except ClientError:
                return False
            return self.raw("GET", "").status == 403

        wait_until("the new grant", is_restricted)
        at = self.at("homes/ann/new/k")
        upload = {**at, "UploadId": ann.create_multipart_upload(**at)["UploadId"]}
        parts = [self.add(upload, 1, FIRST, ann), self.add(upload, 2, b"end", ann)]
        self.assertEqual(
            [
                each["Key"]
                for each in ann.list_multipart_uploads(Bucket=self.bucket)["Uploads"]
            ],
            [at["Key"]],
        )
        self.complete(upload, parts, ann)
        self.assertEqual((home / "new/k").read_bytes(), FIRST + b"end")
        self.assertEqual(sorted(os.listdir(home)), ["new", "small"])


class Expiry(UploadTest):
    """The second gateway removes uploads after four idle seconds."""

    def test_only_idle_uploads_are_removed(self):
        (self.directory / "limited").mkdir()
        cairnctl("quota", "set", f"/{self.bucket}/limited", "--bytes", "1M")
        idle, busy = self.start("limited/idle"), self.start("busy")
        self.add(idle, 1, bytes(10_000))
        while len(self.uploads()) == 2:
            self.add(busy, 1, b"data")
            self.assertLess(time.time() - self.directory.stat().st_mtime, 60)
            time.sleep(0.2)
        self.assertEqual(self.uploads(), [("busy", busy["UploadId"])])
        # A recursive listing would fail if a directory were removed during it.
        wait_until(
            "the end of the uploads",
            lambda: os.listdir(self.directory) == ["limited"]
            and not os.listdir(self.directory / "limited"),
        )
