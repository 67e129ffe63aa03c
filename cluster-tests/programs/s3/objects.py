"""PutObject, GetObject, DeleteObject and CopyObject, with their conditions, checksums, metadata and tags."""

import datetime
import hashlib
import os
import zlib

from support import MIB, S3, SECOND, BucketTest, counter, encoded, md5_etag

HOUR = datetime.timedelta(hours=1)


class Objects(BucketTest):
    def test_both_gateways_and_the_mount_see_each_change_at_once(self):
        for size in (0, 1, 4096, 4097, 65536, 65537, MIB - 1, MIB, MIB + 1, 4 * MIB + 5):
            for writer, reader in ((S3, SECOND), (SECOND, S3)):
                data = os.urandom(size)
                self.assertEqual(self.put("a/b", data, writer)["ETag"], md5_etag(data))
                self.assertEqual(self.get("a/b", reader), data)
                self.assertEqual(self.head("a/b", reader)["ETag"], md5_etag(data))
                self.assertEqual((self.directory / "a/b").read_bytes(), data)
            data = os.urandom(size)
            (self.directory / "a/b").write_bytes(data)
            self.assertEqual(self.get("a/b"), data)

    def test_a_put_of_4_kib_is_one_command_and_no_block(self):
        def counts():
            commands = "cairn_namespace_commands_total"
            return (
                counter("META", commands),
                counter("META", commands, '"publish"'),
                counter("CHUNK", "cairn_chunk_puts"),
            )

        before = counts()
        for number in range(100):
            self.put(f"k{number}", os.urandom(4096), Metadata={"a": "b"}, Tagging="c=d")
        commands, published, blocks = (now - then for now, then in zip(counts(), before))
        self.assertEqual((published, blocks), (100, 0))
        self.assertLess(commands, 130, "only background work adds commands")
        self.put("larger", os.urandom(4097))
        self.assertEqual(counts()[2], before[2] + 1)

    def test_a_first_get_of_4_kib_takes_two_queries_and_the_next_one_none(self):
        def requests():
            return sum(counter("META", "cairn_client_requests_total", kind) for kind in ('"query"', '"mutation"'))

        objects = {f"k{number}": os.urandom(4096) for number in range(100)}
        for key, data in objects.items():
            self.put(key, data, Metadata={"key": key}, Tagging="c=d")
        for most in (2, 0):
            before = requests()
            for key, data in objects.items():
                got = SECOND.get_object(**self.at(key))
                self.assertEqual((got["Body"].read(), got["Metadata"], got["TagCount"]), (data, {"key": key}, 1))
            self.assertLess((requests() - before) / len(objects), most + 0.9)

    def test_ranges(self):
        data = os.urandom(2 * MIB + 10)
        etag = self.put("k", data)["ETag"]
        expected = {
            "0-0": data[:1],
            "5-": data[5:],
            "-7": data[-7:],
            "1048570-9999999": data[1048570:],
            "-9999999": data,
        }
        for text, part in expected.items():
            self.assertEqual(self.get("k", Range=f"bytes={text}"), part)
        response = self.head("k", Range="bytes=3-4")
        self.assertEqual(response["ResponseMetadata"]["HTTPStatusCode"], 206)
        self.assertEqual((response["ContentRange"], response["ContentLength"]), (f"bytes 3-4/{len(data)}", 2))
        self.refused("InvalidRange", self.get, "k", Range=f"bytes={len(data)}-")
        beyond = self.raw("GET", "k", headers={"Range": f"bytes={len(data)}-"})
        self.assertEqual((beyond.status, beyond.headers["Content-Range"]), (416, f"bytes */{len(data)}"))
        self.assertEqual(self.raw("GET", "k", headers={"Range": "bytes=0-1", "If-Range": etag}).data, data[:2])
        self.assertEqual(self.raw("GET", "k", headers={"Range": "bytes=0-1", "If-Range": '"old"'}).data, data)
        self.put("empty", b"")
        self.refused("InvalidRange", self.get, "empty", Range="bytes=-1")

    def test_conditional_reads(self):
        etag, modified = self.put("k")["ETag"], self.head("k")["LastModified"]
        self.assertEqual(self.get("k", IfMatch=f'"x", {etag}', IfUnmodifiedSince=modified - HOUR), b"data")
        self.assertEqual(self.get("k", IfNoneMatch='"x"', IfModifiedSince=modified), b"data")
        self.assertEqual(self.get("k", IfUnmodifiedSince=modified, IfModifiedSince=modified - HOUR), b"data")
        self.refused("PreconditionFailed", self.get, "k", IfMatch='"x"')
        self.refused("PreconditionFailed", self.get, "k", IfUnmodifiedSince=modified - HOUR)
        self.refused("304", self.get, "k", IfNoneMatch=etag)
        self.refused("304", self.get, "k", IfModifiedSince=modified)

    def test_conditional_writes_see_the_buffered_writes_of_a_mount(self):
        for data in (b"small", os.urandom(MIB)):
            self.refused("NoSuchKey", self.put, "d/k", data, IfMatch="*")
            self.assertEqual(os.listdir(self.directory), [])
            etag = self.put("d/k", data, IfNoneMatch="*")["ETag"]
            self.refused("PreconditionFailed", self.put, "d/k", data, IfNoneMatch="*")
            etag = self.put("d/k", data + b"2", SECOND, IfMatch=etag)["ETag"]
            with open(self.directory / "d/k", "r+b", buffering=0) as file:
                file.write(b"X")
                self.refused("PreconditionFailed", self.put, "d/k", data, IfMatch=etag)
                file.write(b"Y")
                self.refused("PreconditionFailed", S3.delete_object, **self.at("d/k"), IfMatch=etag)
            self.assertEqual(self.get("d/k"), b"XY" + data[2:] + b"2")
            self.refused("PreconditionFailed", S3.delete_object, **self.at("d/k"), IfMatchSize=1)
            S3.delete_object(**self.at("d/k"), IfMatch=self.head("d/k")["ETag"], IfMatchSize=len(data) + 1)
            self.assertEqual(self.keys(), [])

    def test_checksums_are_verified_and_returned(self):
        data = os.urandom(100_000)
        sums = {"CRC32": zlib.crc32(data).to_bytes(4, "big")}
        sums |= {"SHA1": hashlib.sha1(data).digest(), "SHA256": hashlib.sha256(data).digest()}
        for s3 in (S3, SECOND):
            for name, digest in sums.items():
                self.assertEqual(self.put("k", data, s3, ChecksumAlgorithm=name)["Checksum" + name], encoded(digest))
                self.refused("BadDigest", self.put, "k", b"other", s3, **{"Checksum" + name: encoded(digest)})
                self.assertEqual(self.head("k", ChecksumMode="ENABLED")["Checksum" + name], encoded(digest))
        # These are the check values in the definitions of the two algorithms.
        self.put("check", b"123456789", ChecksumCRC32C=encoded(bytes.fromhex("e3069283")))
        self.put("check", b"123456789", ChecksumCRC64NVME=encoded(bytes.fromhex("ae8b14860a799888")))
        self.refused("BadDigest", self.put, "k", b"other", ContentMD5=encoded(hashlib.md5(data).digest()))
        self.refused("InvalidDigest", self.put, "k", b"other", ContentMD5="short")
        wrong = {"X-Amz-Content-SHA256": hashlib.sha256(data).hexdigest()}
        self.has_error(self.raw("PUT", "k", b"other", wrong), 400, "XAmzContentSHA256Mismatch")
        document = b"<Delete><Object><Key>k</Key></Object></Delete>"
        self.has_error(self.raw("POST", "?delete", document, wrong), 400, "XAmzContentSHA256Mismatch")
        self.has_error(self.raw("POST", "?delete", document, {"Content-MD5": encoded(bytes(16))}), 400, "BadDigest")
        self.has_error(self.raw("POST", "?delete", document, {"x-amz-checksum-crc32": "AAAAAA=="}), 400, "BadDigest")
        self.assertEqual(self.get("k"), data)

    def test_metadata_and_tags_are_extended_attributes(self):
        headers = {
            "ContentType": "text/csv",
            "CacheControl": "no-cache",
            "ContentEncoding": "gzip",
            "Metadata": {"a": "1"},
        }
        self.put("k", s3=SECOND, Tagging="b=x%20y&a=", **headers)
        response = S3.get_object(**self.at("k"), ResponseContentLanguage="de")
        self.assertEqual({name: response[name] for name in headers}, headers)
        self.assertEqual((response["TagCount"], response["ContentLanguage"]), (2, "de"))
        path = self.directory / "k"
        self.assertEqual(sorted(os.listxattr(path)), ["user.s3.headers", "user.s3.tags"])
        self.assertEqual(os.getxattr(path, "user.s3.tags"), b"a=&b=x+y")
        os.setxattr(path, "user.s3.headers", b"content-type: image/png\n")
        S3.put_object_tagging(**self.at("k"), Tagging={"TagSet": [{"Key": "é", "Value": "&"}]})
        self.assertEqual((self.head("k")["ContentType"], self.head("k")["ETag"]), ("image/png", md5_etag(b"data")))
        self.assertEqual(SECOND.get_object_tagging(**self.at("k"))["TagSet"], [{"Key": "é", "Value": "&"}])
        S3.delete_object_tagging(**self.at("k"))
        self.assertEqual(os.listxattr(path), ["user.s3.headers"])
        self.put("k")
        self.assertEqual((os.listxattr(path), self.head("k")["ContentType"]), ([], "application/octet-stream"))

    def test_limits_of_metadata_and_tags(self):
        self.put("k", Metadata={"a": "x" * 2047})
        self.refused("MetadataTooLarge", self.put, "k", Metadata={"a": "x" * 2048})
        longest = "x" * (8192 - len("cache-control: \n"))
        self.put("k", CacheControl=longest)
        self.assertEqual(self.head("k")["CacheControl"], longest)
        self.refused("MetadataTooLarge", self.put, "k", CacheControl=longest + "x")

        def tag(count, key_length, value_length):
            tags = [{"Key": chr(0x10400 + n) * key_length, "Value": "\U00010400" * value_length} for n in range(count)]
            S3.put_object_tagging(**self.at("k"), Tagging={"TagSet": tags})

        tag(10, 128, 256)
        for too_much in ((11, 1, 1), (1, 129, 1), (1, 1, 257)):
            self.refused("InvalidTag", tag, *too_much)

    def test_copies(self):
        for data in (b"", b"small", os.urandom(MIB)):
            etag = self.put("from", data, Metadata={"a": "1"}, Tagging="t=1")["ETag"]
            source = {"CopySource": self.at("from")}
            result = S3.copy_object(**self.at("d/to"), **source, CopySourceIfMatch=etag)["CopyObjectResult"]
            response = SECOND.get_object(**self.at("d/to"))
            self.assertEqual((result["ETag"], response["Body"].read()), (etag, data))
            self.assertEqual((response["Metadata"], response["TagCount"]), ({"a": "1"}, 1))
            self.refused("PreconditionFailed", S3.copy_object, **self.at("x"), **source, CopySourceIfNoneMatch=etag)
            self.refused("PreconditionFailed", S3.copy_object, **self.at("d/to"), **source, IfNoneMatch="*")
            self.refused("InvalidRequest", S3.copy_object, **self.at("from"), **source)
            S3.copy_object(**self.at("from"), **source, MetadataDirective="REPLACE", ChecksumAlgorithm="SHA1")
            response = self.head("from", ChecksumMode="ENABLED")
            self.assertEqual(
                (response["Metadata"], response["ChecksumSHA1"]), ({}, encoded(hashlib.sha1(data).digest()))
            )

    def test_a_key_with_a_final_slash_is_a_lasting_directory(self):
        self.put("a/b/", b"", Metadata={"a": "1"})
        self.put("a/b/c")
        self.assertEqual((self.keys(), self.head("a/b/")["Metadata"]), (["a/b/", "a/b/c"], {"a": "1"}))
        self.refused("404", self.head, "a/")
        self.refused("404", self.head, "a/b")
        self.refused("InvalidArgument", self.put, "d/", b"data")
        self.refused("PreconditionFailed", self.put, "a/b/", b"", IfNoneMatch="*")
        self.put("a/b/", b"")
        self.assertEqual(self.head("a/b/")["Metadata"], {})
        S3.delete_object(**self.at("a/b/c"))
        self.assertEqual(self.keys(), ["a/b/"])
        self.put("a/b/c")
        S3.delete_object(**self.at("a/b/"))
        self.assertEqual(self.keys(), ["a/b/c"])
        S3.delete_object(**self.at("a/b/c"))
        self.assertEqual(os.listdir(self.directory), [])

    def test_deleting_many_reports_each_key(self):
        def delete(objects):
            return S3.delete_objects(Bucket=self.bucket, Delete={"Objects": objects})

        for key in ("a/1", "a/2", "b"):
            self.put(key)
        result = delete(
            [{"Key": "a/1"}, {"Key": "a/2", "VersionId": "null"}, {"Key": "b", "ETag": '"x"'}, {"Key": "../b"}]
        )
        self.assertEqual([entry["Key"] for entry in result["Deleted"]], ["a/1", "a/2", "../b"])
        self.assertEqual([entry["Code"] for entry in result["Errors"]], ["PreconditionFailed"])
        self.assertEqual(os.listdir(self.directory), ["b"])
        self.assertEqual(len(delete([{"Key": str(number)} for number in range(1000)])["Deleted"]), 1000)
        self.refused("MalformedXML", delete, [{"Key": str(number)} for number in range(1001)])

    def test_any_time_that_a_mount_sets_can_be_shown(self):
        self.put("k")
        for seconds, year in ((-5, 1970), (1 << 40, 9999)):
            os.utime(self.directory / "k", (0, seconds))
            self.assertIn(str(year), self.raw("HEAD", "k").headers["Last-Modified"])
            self.assertIn(f"<LastModified>{year}-".encode(), self.raw("GET", "?list-type=2").data)

    def test_listings_and_heads_show_the_same_time(self):
        self.put("k")
        os.utime(self.directory / "k", (0, 1_600_000_000.75))
        listed = S3.list_objects_v2(Bucket=self.bucket)["Contents"][0]["LastModified"]
        self.assertEqual((listed, listed.timestamp()), (self.head("k")["LastModified"], 1_600_000_000))

    def test_no_object_has_a_key_that_is_not_a_path(self):
        self.put("a/b")
        for key in ("a//b", "./a/b", "/a/b", "a/../a/b", "n" * 256, ".cairn-uploads/x"):
            self.refused("404", self.head, key)
            for call in (S3.get_object, S3.get_object_tagging, S3.get_object_acl, S3.delete_object_tagging):
                self.refused("NoSuchKey", call, **self.at(key))
            self.refused("NoSuchKey", S3.get_object_attributes, **self.at(key), ObjectAttributes=["ETag"])
            self.refused("NoSuchKey", S3.copy_object, **self.at("copy"), CopySource=self.at(key))
            self.refused("NoSuchKey", S3.delete_object, **self.at(key), IfMatch="*")
            S3.delete_object(**self.at(key))
        self.assertEqual(self.keys(), ["a/b"])

    def test_the_first_listing_encodes_its_prefix(self):
        listing = self.raw("GET", "?encoding-type=url&prefix=a%2Bb%20%25%0A").data
        self.assertIn(b"<Prefix>a%2Bb%20%25\n</Prefix>", listing.replace(b"&#10;", b"\n").replace(b"&#xA;", b"\n"))
