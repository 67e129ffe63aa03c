"""The code that the benchmarks `compare`, `fairness` and `data-path` share."""
