"""Copies lines with Structured Streaming in two runs that share a checkpoint, and prints the rows of the result.

stream.py MOUNT
"""

import os
import sys
from pathlib import Path

from pyspark.sql import SparkSession

source = Path(sys.argv[1]) / "source"
source.mkdir()
(source / ".loop").symlink_to(".loop")
spark = SparkSession.builder.getOrCreate()
for name, line in [(b"caf\xe9.txt", "first"), (b"plain.txt", "second")]:
    (source / os.fsdecode(name)).write_text(line)
    writer = spark.readStream.text("cairn:///source").writeStream.format("text").trigger(availableNow=True)
    writer.start("cairn:///result", checkpointLocation="cairn:///checkpoint").awaitTermination()
print("rows:", *sorted(row.value for row in spark.read.text("cairn:///result").collect()), flush=True)
spark.stop()
