"""Writes a table of sales as Parquet through cairn://, reads it back, and prints the revenue of each region.

deploy/spark-example runs this job. On your own cluster, submit it as docs/spark.md describes:

    spark-submit OPTIONS example.py cairn:///DIRECTORY
"""

import sys

from pyspark.sql import SparkSession
from pyspark.sql import functions as sql

SALES = 1_000_000
REGIONS = 4


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    table = sys.argv[1]
    spark = SparkSession.builder.appName("cairn-example").getOrCreate()

    sale = sql.col("id")
    sales = spark.range(SALES).select(sale, (sale % REGIONS).alias("region"), (sale * 7919 % 1000).alias("cents"))
    sales.write.partitionBy("region").parquet(table)

    totals = spark.read.parquet(table).groupBy("region").agg(sql.sum("cents")).collect()
    spark.stop()

    revenue = dict(sorted(totals))
    for region, cents in revenue.items():
        print(f"region {region}: {cents} cents")
    expected = {region: sum(n * 7919 % 1000 for n in range(region, SALES, REGIONS)) for region in range(REGIONS)}
    if revenue != expected:
        sys.exit(f"The result is wrong. It should be {expected}.")
    print(f"The result is right. The table is in {table}.")


if __name__ == "__main__":
    main()
