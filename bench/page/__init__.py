"""The figures of the manual, all from one run: `make bench ARGS=--page` measures them, `python -m bench.page` writes them.

plan      the steps of that run, and the figures that each gives
run       those steps, each within a limit
result    what the run leaves; docs/performance.json is the one that the pages show
lines     the rows of the tables, and how a figure stands against Kafka's
text      the generated blocks of README.md, docs/performance.md and docs/sizing.md
chart     docs/performance.svg
"""
