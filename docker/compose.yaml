# Three brokers on localhost:9092 to 9094, the schema registry on localhost:8081, the console on localhost:9088, Prometheus on
# localhost:9090, and Grafana with kbroker's dashboard on localhost:3000:
#
#   docker compose -f docker/compose.yaml up --build --wait
#   docker compose -f docker/compose.yaml logs console     # its link
name: kbroker

x-broker: &broker
  image: kbroker
  pull_policy: never # the first service builds it
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 1m

x-options: &options
  KAFKA_KBROKER_CLUSTER_VOTERS: 1@kbroker:19092,2@kbroker-2:19092,3@kbroker-3:19092
  KAFKA_INTER_BROKER_LISTENER_NAME: CONTAINERS
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,CONTAINERS:PLAINTEXT
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_KBROKER_ADMIN_HOST: 0.0.0.0

services:
  kbroker:
    <<: *broker
    pull_policy: build
    build:
      context: ..
      dockerfile: docker/Dockerfile
    environment:
      <<: *options
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9092,CONTAINERS://kbroker:19092
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["data:/var/lib/kafka/data"]

  kbroker-2:
    <<: *broker
    environment:
      <<: *options
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9093,CONTAINERS://kbroker-2:19092
    ports: ["127.0.0.1:9093:9093"]
    volumes: ["data-2:/var/lib/kafka/data"]

  kbroker-3:
    <<: *broker
    environment:
      <<: *options
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9094,CONTAINERS://kbroker-3:19092
    ports: ["127.0.0.1:9094:9094"]
    volumes: ["data-3:/var/lib/kafka/data"]

  registry:
    <<: *broker
    image: kbroker:full
    pull_policy: build
    build:
      context: ..
      dockerfile: docker/Dockerfile
      target: full
    # As the brokers do, it admits everybody. --host-name keeps web pages from reaching it by DNS rebinding.
    command: >-
      kbroker registry -b kbroker:19092,kbroker-2:19092,kbroker-3:19092
      --listen 0.0.0.0 --insecure --host-name registry
    depends_on:
      kbroker: {condition: service_healthy}
      kbroker-2: {condition: service_healthy}
      kbroker-3: {condition: service_healthy}
    ports: ["127.0.0.1:8081:8081"]
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8081/health"]

  console:
    <<: *broker
    image: kbroker:full # decodes Protobuf
    # The proxy is Docker's: it publishes the port on the host's loopback alone.
    command: >-
      kbroker console -b kbroker:19092,kbroker-2:19092,kbroker-3:19092
      --listen 0.0.0.0 --behind-proxy --url http://localhost:9088
    environment:
      KBROKER_SCHEMA_REGISTRY: http://registry:8081
    depends_on: [kbroker, kbroker-2, kbroker-3] # all three, so that they stop together
    ports: ["127.0.0.1:9088:9088"]
    healthcheck:
      test: [CMD, nc, -z, 127.0.0.1, "9088"]

  prometheus:
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./monitoring/prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ../helm/kbroker/files/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - metrics:/prometheus
    restart: unless-stopped

  grafana:
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true" # as a viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/kbroker.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./monitoring/grafana-datasource.yaml:/etc/grafana/provisioning/datasources/kbroker.yaml:ro
      - ./monitoring/grafana-dashboards.yaml:/etc/grafana/provisioning/dashboards/kbroker.yaml:ro
      - ../helm/kbroker/files/dashboard.json:/etc/grafana/dashboards/kbroker.json:ro
    restart: unless-stopped

volumes:
  data:
  data-2:
  data-3:
  metrics:
