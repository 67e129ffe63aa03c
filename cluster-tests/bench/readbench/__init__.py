"""The code that the benchmarks `reading` and `loader` share."""
