"""The case `tools`: the cost of kbroker's commands and fixtures, compared with other tools and with an earlier build.

case             the table of operations, their rounds, and the output
operation        what an operation consists of, and how one of its commands is run and timed
records          `produce` and `consume`, with keys and with Avro
admin            commands that handle many topics or groups, over a network with delay
fixtures         `produce()` of a secured `Cluster`
confluent_avro   the script that the Avro operations are compared with
"""
