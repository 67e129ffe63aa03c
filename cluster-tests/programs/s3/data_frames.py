"""pandas and Zarr. They take every listed key for a file, so they need a mount's tree to list as an uploaded one."""

import os

import pandas
import zarr
from obstore.store import S3Store
from support import ENDPOINT, BucketTest

OPTIONS = {"endpoint_url": ENDPOINT}


class DataFrames(BucketTest):
    def stores(self, prefix):
        """Returns the stores of Zarr that use s3fs and obstore."""
        direct = S3Store(self.bucket, prefix=prefix, endpoint=ENDPOINT, client_options={"allow_http": True})
        return [
            zarr.storage.FsspecStore.from_url(f"s3://{self.bucket}/{prefix}", storage_options=OPTIONS),
            zarr.storage.ObjectStore(direct),
        ]

    def test_pandas_exchanges_a_partitioned_table_with_a_mount(self):
        table = pandas.DataFrame({"number": range(12), "year": [2026, 2027] * 6, "kind": ["a", "b", "c"] * 4})
        table.to_parquet(self.directory / "mounted", partition_cols=["year", "kind"])
        table.to_parquet(f"s3://{self.bucket}/uploaded", partition_cols=["year", "kind"], storage_options=OPTIONS)
        for found in (
            pandas.read_parquet(f"s3://{self.bucket}/mounted", storage_options=OPTIONS),
            pandas.read_parquet(self.directory / "uploaded"),
        ):
            self.assertEqual(sorted(found.to_numpy().tolist()), table.to_numpy().tolist())

    def test_zarr_reads_a_group_of_a_mount(self):
        group = zarr.open_group(self.directory / "group")
        group.create_group("inner").create_array("ones", shape=(4, 4), chunks=(2, 2), dtype="i4")[:] = 1
        for store in self.stores("group"):
            members = dict(zarr.open_group(store, mode="r").members(max_depth=None))
            self.assertEqual(sorted(members), ["inner", "inner/ones"])
            self.assertEqual((members["inner/ones"].nchunks_initialized, members["inner/ones"][:].sum()), (4, 16))

    def test_zarr_replaces_an_array_of_a_mount_with_one_of_fewer_dimensions(self):
        for store in self.stores("array"):
            path = self.directory / "array"
            zarr.create_array(path, shape=(4, 4), chunks=(2, 2), dtype="i4", overwrite=True)[:] = 1
            zarr.create_array(store, shape=(4,), chunks=(2,), dtype="i4", overwrite=True)[:] = 2
            self.assertEqual((zarr.open_array(path)[:].tolist(), sorted(os.listdir(path / "c"))), ([2] * 4, ["0", "1"]))
