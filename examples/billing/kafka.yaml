# All that the billing service needs of Kafka, for its tests, `kbroker dev` and production.
prefixes: [shop.]

topics:
  - name: shop.orders
    partitions: 3
    configs:
      retention.ms: 7d
  - name: shop.invoices
    partitions: 3
    configs:
      cleanup.policy: compact

groups:
  - name: shop.billing
    configs:
      consumer.session.timeout.ms: 50s

users:
  - name: shop.billing
    password_env: BILLING_PASSWORD

acls:
  - principal: User:shop.billing
    operations: [consume]
    topic: shop.orders
    group: shop.billing
  - principal: User:shop.billing
    operations: [produce]
    topic: shop.invoices

quotas:
  - entity: {user: shop.billing}
    limits: {producer_byte_rate: 1MiB}

schemas:
  - subject: shop.orders-value
    file: order.avsc
    compatibility: backward
  - subject: shop.invoices-value
    file: invoice.avsc
