"""The case `profiles`: stock clients as people tune them, beside Apache Kafka. Finds options that make kbroker far slower.

`table` has the profiles, `drivers` runs a program for each client, and `case` measures and makes the report.
"""
