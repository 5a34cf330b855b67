# What differs in production: kbroker apply kafka.yaml production.yaml
topics:
  - name: shop.orders
    partitions: 12
    replication_factor: 3
    configs:
      retention.ms: 30d
  - name: shop.invoices
    replication_factor: 3

acls:
  - principal: User:finance.audit
    operations: [consume]
    topic: shop.invoices

quotas:
  - entity: {user: shop.billing}
    limits: {producer_byte_rate: 20MiB}
