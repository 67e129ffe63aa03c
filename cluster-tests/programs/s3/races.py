"""Eight writers race for one key: three on each gateway, and two on the mount.

Each race creates a key (If-None-Match, or link(2) on the mount). Every fourth is followed by a race to replace the
winner. POSIX cannot replace a file on a condition, so all eight writers of that race use If-Match on the gateways.
"""

import collections
import os
import random
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from botocore.exceptions import ClientError
from support import ENDPOINT, SECOND_ENDPOINT, BucketTest, client

GATEWAYS = [client(endpoint, read_timeout=120) for endpoint in (ENDPOINT, SECOND_ENDPOINT)]

random.seed(os.environ.get("CAIRN_SEED"))


class Races(BucketTest):
    def on_mount(self, key, data, start):
        draft = self.directory / f"draft-{threading.get_ident()}"
        draft.write_bytes(data)
        start()
        # A PUT has a longer way to go.
        time.sleep(random.uniform(0, 0.02))
        try:
            os.link(draft, self.directory / key)
            return True
        except FileExistsError:
            return False
        finally:
            draft.unlink()

    def on_gateway(self, s3, key, data, start, in_parts, condition):
        upload = None
        if in_parts:
            upload = {**self.at(key), "UploadId": s3.create_multipart_upload(**self.at(key))["UploadId"]}
            parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=data)["ETag"]}]
        start()
        try:
            if upload:
                s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, **condition)
            else:
                self.put(key, data, s3, **condition)
            return True
        except ClientError as error:
            if error.response["Error"]["Code"] != "PreconditionFailed":
                raise
            if upload:
                s3.abort_multipart_upload(**upload)
            return False

    def race(self, pool, key, condition):
        """Runs one race, and returns the kind of writer that has won it."""
        barrier, size = threading.Barrier(8), random.choice((16, 16, 6000))
        data, kinds = [os.urandom(size) for _ in range(8)], ["first", "second"] * 4
        if "IfNoneMatch" in condition:
            kinds[6:] = ["mount"] * 2

        def write(number):
            def start():
                barrier.wait(120)

            if kinds[number] == "mount":
                return self.on_mount(key, data[number], start)
            return self.on_gateway(GATEWAYS[number % 2], key, data[number], start, number == 0, condition)

        winners = [number for number, has_won in enumerate(pool.map(write, range(8))) if has_won]
        self.assertEqual(len(winners), 1, (key, condition, winners))
        seen = [self.get(key, s3) for s3 in GATEWAYS] + [(self.directory / key).read_bytes()]
        self.assertEqual(seen, [data[winners[0]]] * 3)
        return kinds[winners[0]]

    def test_exactly_one_writer_wins(self):
        wins = collections.Counter()
        with ThreadPoolExecutor(8) as pool:
            for number in range(int(os.environ["RACES"])):
                wins[self.race(pool, f"k{number}", {"IfNoneMatch": "*"})] += 1
                if number % 4 == 0:
                    self.race(pool, f"k{number}", {"IfMatch": self.head(f"k{number}")["ETag"]})
                if number == 5 and "BEGUN" in os.environ:
                    Path(os.environ["BEGUN"]).touch()
        print(f"races to create a key, by winner: {dict(wins)}", file=sys.stderr)
