"""Writes numbers with their digests as Parquet, reads them back, and saves what each task has found.

job.py TABLE ROWS RESULT-FILE
"""

import json
import sys
from pathlib import Path

from pyspark.sql import SparkSession
from pyspark.sql import functions as sql

table, rows, result = sys.argv[1:]
spark = SparkSession.builder.getOrCreate()
digest = sql.sha2(sql.col("id").cast("string"), 256)

numbers = spark.range(0, int(rows), 1, 4).withColumn("digest", digest)
# A task reads whole row groups, so these must be smaller than a split.
numbers.write.option("parquet.block.size", 1 << 20).option("compression", "none").parquet(table)

read = spark.read.parquet(table).select(
    "id",
    (~sql.col("digest").eqNullSafe(digest)).cast("long").alias("wrong"),
    sql.spark_partition_id().alias("task"),
    sql.col("_metadata.file_name").alias("file"),
    sql.col("_metadata.file_block_start").alias("start"),
    sql.col("_metadata.file_block_length").alias("length"),
)
splits = read.groupBy("task", "file", "start", "length").agg(
    sql.count("id").alias("rows"), sql.sum("id").alias("sum"), sql.sum("wrong").alias("wrong")
)
Path(result).write_text(json.dumps([split.asDict() for split in splits.collect()]))
spark.stop()
