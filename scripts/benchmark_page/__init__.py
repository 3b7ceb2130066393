"""The tables and the chart of docs/benchmarks.md. scripts/benchmarks.py puts them into the page."""
