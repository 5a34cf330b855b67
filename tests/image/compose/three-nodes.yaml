x-options: &options
  CLUSTER_ID: q1Sh-9_ISia_zwGINzRvyQ
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka-1:29093,2@kafka-2:29093,3@kafka-3:29093
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_INTER_BROKER_LISTENER_NAME: DOCKER
  KAFKA_LISTENERS: HOST://:9092,DOCKER://:19092,CONTROLLER://:29093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,DOCKER:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_NUM_PARTITIONS: 3

services:
  kafka-1:
    image: kbroker:test
    ports: ["127.0.0.1:9092:9092"]
    environment:
      <<: *options
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9092,DOCKER://kafka-1:19092

  kafka-2:
    image: kbroker:test
    ports: ["127.0.0.1:9093:9092"]
    environment:
      <<: *options
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9093,DOCKER://kafka-2:19092

  kafka-3:
    image: kbroker:test
    ports: ["127.0.0.1:9094:9092"]
    environment:
      <<: *options
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9094,DOCKER://kafka-3:19092
