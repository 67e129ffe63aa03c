"""The memory and the time that the gateway needs."""

import hashlib
import http.client
import os
import ssl
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from multipart import FIRST, UploadTest, transferred
from support import (
    AUTHORITY,
    MIB,
    S3,
    SECOND_ENDPOINT,
    BucketTest,
    begin,
    counter,
    encoded,
    sign,
    wait_until,
)


class Memory(BucketTest):
    def test_64_uploads_at_once_and_then_64_downloads(self):
        mebibytes, barrier = int(os.environ["MEBIBYTES"]), threading.Barrier(64)
        context, noise = ssl.create_default_context(cafile=AUTHORITY), os.urandom(MIB + 4096)

        def request(method, number, headers, body=None):
            path = f"/{self.bucket}/{number}"
            connection = http.client.HTTPSConnection(SECOND_ENDPOINT.split("//")[1], context=context, timeout=300)
            self.addCleanup(connection.close)
            connection.request(method, path, body, dict(sign(method, SECOND_ENDPOINT + path, headers).headers))
            return connection.getresponse()

        def piece(number, index):
            # Equal blocks would be stored only once.
            return noise[number * 64 + index :][:MIB]

        def upload(number):
            def body():
                # Each object is a single chunk, and no upload ends before all have sent half of their data.
                yield b"%x\r\n" % (mebibytes * MIB)
                for index in range(mebibytes):
                    if index == mebibytes // 2:
                        barrier.wait(300)
                    yield piece(number, index)
                yield b"\r\n0\r\nx-amz-checksum-sha1:%b\r\n\r\n" % checksum

            digest = hashlib.sha1()
            for index in range(mebibytes):
                digest.update(piece(number, index))
            checksum = encoded(digest.digest()).encode()
            headers = {
                "X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
                "x-amz-trailer": "x-amz-checksum-sha1",
            }
            response = request("PUT", number, {**headers, "x-amz-decoded-content-length": str(mebibytes * MIB)}, body())
            self.assertEqual(response.status, 200, response.read())

        def download(number):
            response = request("GET", number, {})
            barrier.wait(300)
            self.assertTrue(all(response.read(MIB) == piece(number, index) for index in range(mebibytes)))

        with ThreadPoolExecutor(64) as pool:
            for transfer in (upload, download):
                list(pool.map(transfer, range(64)))
                status = Path(f"/proc/{os.environ['SECOND_PID']}/status").read_text()
                peak = int(status.split("VmHWM:")[1].split()[0]) >> 10
                print(f"peak memory after the {transfer.__name__}s: {peak} MiB", file=sys.stderr)
                self.assertLess(peak, 512)


class Time(UploadTest):
    def test_1000_parts_are_completed_within_5_seconds(self):
        self.put("source", FIRST)
        upload, before = self.start(), transferred()

        def copy(number):
            result = S3.upload_part_copy(**upload, PartNumber=number, CopySource=self.at("source"))
            return {"PartNumber": number, "ETag": result["CopyPartResult"]["ETag"]}

        with ThreadPoolExecutor(8) as pool:
            parts = list(pool.map(copy, range(1, 1001)))
        began = time.monotonic()
        self.complete(upload, parts)
        took = time.monotonic() - began
        print(f"1,000 parts were completed in {took:.2f} s", file=sys.stderr)
        self.assertEqual((transferred(), self.head("k")["ContentLength"]), (before, 1000 * len(FIRST)))
        # These parts are described by different extended attributes.
        self.assertTrue(all(self.get("k", PartNumber=number) == FIRST for number in (500, 501, 1000)))
        self.assertLess(took, 5)

    def test_a_download_outlasts_the_defragmentation_of_a_log(self):
        pieces = [os.urandom(48 * MIB)] + [os.urandom(30_000) for _ in range(40)]
        deleted = "cairn_chunk_deleted_blocks_total"
        with open(self.directory / "log", "ab", buffering=0) as log:
            for piece in pieces:
                log.write(piece)
                os.fsync(log.fileno())
            connection = begin("GET", self.url("log"), dict(sign("GET", self.url("log")).headers))
            self.addCleanup(connection.close)
            response, received, before = connection.getresponse(), [], counter("CHUNK", deleted)
            log.write(b"later")

        def is_merged():
            # The gateway closes a connection that accepts nothing.
            received.append(response.read(10_000))
            return counter("CHUNK", deleted) >= before + 40

        wait_until("the deletion of the small blocks", is_merged, 120)
        self.assertTrue(b"".join(received) + response.read() == b"".join(pieces))

    def test_a_page_of_a_large_directory_takes_less_than_50_ms(self):
        keys = int(os.environ["KEYS"])
        for number in range(keys):
            os.close(os.open(self.directory / f"k{number:07}", os.O_CREAT | os.O_WRONLY))
        self.assertEqual(len(self.keys()), keys)
        times = []
        for start in range(0, keys - 1000, keys // 25):
            began = time.monotonic()
            response = self.raw("GET", f"?list-type=2&start-after=k{start:07}")
            times.append(time.monotonic() - began)
            self.assertEqual(response.data.count(b"<Key>"), 1000)
        median = sorted(times)[len(times) // 2]
        print(f"a page of 1,000 keys took {median * 1000:.1f} ms, at most {max(times) * 1000:.1f} ms", file=sys.stderr)
        self.assertLess(median, 0.05)
