"""`kbroker export` and `kbroker import`: topics, their configs, ACLs and quotas of any Kafka. Knows no records."""
