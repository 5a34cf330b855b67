# The manual's site. `make docs` builds it with Zensical, from the copy of docs/ that tools/manual.py makes.
site_name: kbroker
site_description: A log broker that existing Kafka clients use unchanged
docs_dir: .cache/manual/source
site_dir: .cache/manual/site
copyright: Apache-2.0. Apache Kafka is a trademark of The Apache Software Foundation, which neither made nor endorses this software.

extra_css: [site.css]

validation:
  invalid_links: true
  invalid_link_anchors: true

theme:
  font: false  # the site loads nothing from other hosts
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}

# Only what GitHub's Markdown has too, so that a page reads the same in the repository.
markdown_extensions:
  - tables
  - sane_lists
  - toc: {permalink: true}
  - pymdownx.highlight: {pygments_lang_class: true}  # tools/manual.py finds the console blocks by that class
  - pymdownx.superfences

nav:
  - Guide:
      - Start:
          - Overview: README.md
          - Tutorial: tutorial.md
          - Install and start: installing.md
          - Connect a client: clients.md
          - Web console: console.md
      - Command line:
          - Basics and profiles: cli.md
          - Topics and configs: topics.md
          - Produce: producing.md
          - Consume: consuming.md
          - Lag and offset resets: consumer-groups.md
          - Hanging transactions: transactions.md
          - Health checks: health-checks.md
      - Build:
          - Guarantees: guarantees.md
          - Run a job queue: job-queue.md
          - Keep topics and ACLs in git: apply.md
          - Prune topics and ACLs: pruning.md
          - Schema registry: schema-registry.md
          - Records with schemas: records-with-schemas.md
      - Test:
          - Brokers in your tests: testing.md
          - A service that consumes: testing-consumers.md
          - Schemas in tests: testing-schemas.md
          - TLS and ACLs in tests: testing-security.md
          - Failover in tests: testing-failover.md
          - An external cluster: testing-external.md
          - Faults on command: faults.md
          - Recipes for six bugs: recipes.md
      - Deploy:
          - Docker image: container.md
          - Replace Kafka's images: kafka-images.md
          - Cluster: cluster.md
          - Three machines with systemd: three-machines.md
          - Kubernetes: kubernetes.md
          - Google Kubernetes Engine: repository/helm/gke/README.md
          - Sizing: sizing.md
          - Migrate from Kafka: moving.md
          - Mirror a cluster: mirror.md
          - Repeat a migration: second-migration.md
      - Secure:
          - Listeners and users: security.md
          - TLS and mTLS certificates: certificates.md
          - OAuth: oauth.md
          - ACLs: authorization.md
          - Audit log: audit-log.md
          - Quotas: quotas.md
          - A secure development cluster: secure-dev-cluster.md
      - Operate:
          - Monitoring: monitoring.md
          - Failover: failures.md
          - Stop and restart a broker: restarting.md
          - Overload: overload.md
          - Add and decommission brokers: resizing.md
          - Replication factor: replication-factor.md
          - Voters: voters.md
          - Upgrade: upgrading.md
          - Change a Helm release: kubernetes-changes.md
      - Keep data:
          - Disks: disks.md
          - Disk space: disk-space.md
          - Retention: retention.md
          - The trash: trash.md
          - Corruption and repair: damage.md
          - Backup: backup.md
          - File-level backups: file-backups.md
          - What the backup and tiering survive: bucket-faults.md
          - What the bucket costs: costs.md
          - Drills: drills.md
      - Tiered storage:
          - Tier a topic: tiering.md
          - Clients of tiered topics: tiered-clients.md
          - Change the bucket prefix: bucket-prefix.md
          - Lost records: tiered-losses.md
          - Restore and recover: tiered-recovery.md
      - When something fails:
          - Troubleshooting: operating.md
          - A broker is down: broker-down.md
          - A disk is full or damaged: bad-disk.md
          - A majority is lost: lost-majority.md
          - Split brain and old disks: recovery.md
          - The cluster is lost: restore.md
          - A topic is deleted: deleted-topic.md
          - Who changed what: changes.md
          - A group is stuck: stuck-group.md
          - A batch has failed: failed-batch.md
          - An upgrade failed: failed-upgrade.md
  - Reference:
      - Overview: reference/README.md
      - Commands: reference/commands.md
      - Configuration: configuration.md
      - Metrics: reference/metrics.md
      - Alerts: reference/alerts.md
      - Helm chart values: reference/chart-values.md
      - Glossary: reference/glossary.md
      - Changes: repository/CHANGELOG.md
      - Beside Kafka:
          - Differences from Kafka: reference/differences.md
          - Not supported: not-supported.md
          - Limits: reference/limits.md
          - Performance benchmarks: reference/performance.md
      - Clients:
          - Tested clients: repository/tests/compat/README.md
          - Known bugs of clients: reference/client-bugs.md
          - Consumer groups: reference/groups.md
          - Share groups: reference/share-groups.md
          - Dead letters: dead-letters.md
          - Streams groups: reference/streams-groups.md
      - Kafka's tools: reference/kafka-tools.md
      - Schema compatibility: reference/schema-compatibility.md
      - GKE: reference/gke.md
  - Internals:
      - Overview: internals/README.md
      - Design:
          - Architecture: architecture.md
          - How replication works: internals/design-replication.md
          - How storage works: internals/design-storage.md
          - How the cluster works: internals/design-cluster.md
          - How the backup works: internals/design-backup.md
          - How tiering works: internals/design-tiering.md
          - How the trash works: internals/design-trash.md
          - Waiting and long work: internals/scheduling.md
          - Numbered rules: internals/rules.md
          - Decisions: decisions/README.md
      - Project:
          - Contributing: repository/CONTRIBUTING.md
          - Extending kbroker: repository/EXTENDING.md
          - The tests: repository/tests/README.md
          - Releasing: internals/releasing.md
          - Report a vulnerability: repository/SECURITY.md
