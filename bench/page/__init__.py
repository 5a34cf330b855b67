"""The figures of the manual, all from one run: `make bench ARGS=--page` measures them, `python -m bench.page` writes them.

plan      the steps of that run, and the figures that each gives
run       those steps, each within a limit
rounds    the brokers of a step, and one round on one of them
result    what the run leaves; docs/reference/performance.json is the one that the pages show
lines     the rows of the tables, and how a figure stands against Kafka's
sizing    the rows of the sizing tables
request_costs  the CPU cost of each request type, for the sizing page
slow_core  the factor that converts measured CPU usage to a slow cloud core
text      the generated blocks of the pages
commands  the table of the case `tools`, which has a run and a command of its own
monitoring  the table of the case `monitoring`, which a run of only that case can renew
chart     docs/reference/performance.svg
"""
