"""PyArrow and Delta Lake. Each writes what a mount then reads, and reads what a mount has written."""

import os
from concurrent.futures import ThreadPoolExecutor

import pyarrow
import pyarrow.dataset
import pyarrow.fs
import pyarrow.parquet
from deltalake import CommitProperties, DeltaTable, write_deltalake
from support import AUTHORITY, ENDPOINT, ROOT_KEY, SECOND_ENDPOINT, BucketTest


def table(numbers):
    return pyarrow.table({"number": numbers, "part": [f"p{number % 3}" for number in numbers]})


def numbers(found):
    return sorted(found["number"].to_pylist())


class DataClients(BucketTest):
    def test_pyarrow(self):
        rows = list(range(2_000_000))
        data, credentials = (
            table(rows),
            {"access_key": ROOT_KEY["id"], "secret_key": ROOT_KEY["secret"], "region": "us-east-1"},
        )
        for endpoint in (ENDPOINT, SECOND_ENDPOINT):
            s3 = pyarrow.fs.S3FileSystem(endpoint_override=endpoint, tls_ca_file_path=AUTHORITY, **credentials)
            pyarrow.parquet.write_to_dataset(data, f"{self.bucket}/set", partition_cols=["part"], filesystem=s3)
            self.assertTrue(numbers(pyarrow.parquet.read_table(self.directory / "set")) == rows)
            pyarrow.parquet.write_table(data, f"{self.bucket}/large", filesystem=s3, compression="none")
            self.assertRegex(self.head("large")["ETag"], '-[2-9]"$')
            self.assertTrue(pyarrow.parquet.read_table(self.directory / "large").equals(data))
            pyarrow.parquet.write_to_dataset(data, self.directory / "posix", partition_cols=["part"])
            found = pyarrow.dataset.dataset(f"{self.bucket}/posix", filesystem=s3, partitioning="hive")
            self.assertTrue(numbers(found.to_table(filter=pyarrow.dataset.field("part") == "p1")) == rows[1::3])
            s3.move(f"{self.bucket}/large", f"{self.bucket}/set/moved")
            s3.delete_dir(f"{self.bucket}/set")
            s3.delete_dir(f"{self.bucket}/posix")
            self.assertEqual(os.listdir(self.directory), [])

    def test_concurrent_delta_lake_writers_on_s3_and_on_the_mount_lose_no_commit(self):
        options = {
            "AWS_ENDPOINT_URL": ENDPOINT,
            "AWS_ALLOW_HTTP": "true",
            "AWS_REGION": "us-east-1",
            "conditional_put": "etag",
        }
        options |= {"AWS_ACCESS_KEY_ID": ROOT_KEY["id"], "AWS_SECRET_ACCESS_KEY": ROOT_KEY["secret"]}
        places = [(f"s3://{self.bucket}/table", options), (str(self.directory / "table"), None)]

        def append(number):
            place, storage_options = places[number % 2]
            patient = CommitProperties(max_commit_retries=100)
            write_deltalake(
                place, table([number]), mode="append", storage_options=storage_options, commit_properties=patient
            )

        append(0)
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(append, range(1, 25)))
        over_s3 = DeltaTable(places[0][0], storage_options=options)
        self.assertEqual(over_s3.version(), 24)
        over_s3.optimize.compact()
        over_s3.vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False)
        for place, storage_options in places:
            self.assertEqual(
                numbers(DeltaTable(place, storage_options=storage_options).to_pyarrow_table()), list(range(25))
            )
