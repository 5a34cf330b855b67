"""The case `stalls`: the longest turn of the loop for each API and each background job, at ten times the usual size.

case          runs the scenes, checks that no API is left out, makes the table
stage         what a scene works with: brokers, checked requests, the measurement, data that scenes share
partitions    scenes of Produce, Fetch, ListOffsets and other requests about partitions
groups        scenes of classic groups, consumer groups, offsets and share groups
transactions  scenes of transactions
admin         scenes of topics, configs, ACLs, quotas and logins
jobs          scenes of timers and background jobs
cluster       the scene of three brokers
loads         the coordinators' loads of a full segment
together      a failover, a coordinator's load and large requests at one broker
"""
