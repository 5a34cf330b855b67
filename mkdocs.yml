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
  - Start:
      - Overview: README.md
      - Tutorial: tutorial.md
      - Install and start: installing.md
      - Connect a client: clients.md
  - Troubleshooting:
      - A broker is down: broker-down.md
      - A disk is full or damaged: bad-disk.md
      - A majority is lost: lost-majority.md
      - The cluster is lost: restore.md
      - Drills: drills.md
      - A topic is deleted: deleted-topic.md
      - A group is stuck: stuck-group.md
      - An upgrade failed: failed-upgrade.md
  - How-to:
      - Run a job queue: job-queue.md
      - Keep topics and ACLs in git: apply.md
      - Test:
          - Brokers in your tests: testing.md
          - Faults on command: faults.md
          - Recipes for six bugs: recipes.md
      - Deploy:
          - Docker image: container.md
          - Replace Kafka's images: kafka-images.md
          - Cluster: cluster.md
          - Kubernetes: kubernetes.md
          - Google Kubernetes Engine: repository/helm/gke/README.md
          - Schema registry: schema-registry.md
          - Sizing: sizing.md
          - Migrate from Kafka: moving.md
          - Mirror a cluster: mirror.md
      - Secure:
          - Listeners and users: security.md
          - TLS and mTLS certificates: certificates.md
          - ACLs and audit: authorization.md
          - Quotas: quotas.md
      - Operate:
          - Web console: console.md
          - Schema compatibility: schema-compatibility.md
          - Records with schemas: records-with-schemas.md
          - Monitoring: monitoring.md
          - Alerts and log lines: operating.md
          - Disks: disks.md
          - Add and decommission brokers: resizing.md
          - Voters: voters.md
          - Upgrade: upgrading.md
          - Backup: backup.md
          - Split brain and old disks: recovery.md
          - Change a Helm release: kubernetes-changes.md
  - Reference:
      - Command line: cli.md
      - Command reference: commands.md
      - Kafka's tools: kafka-tools.md
      - Configuration: configuration.md
      - Metrics: metrics.md
      - Alerts: alerts.md
      - Helm chart values: chart-values.md
      - Consumer groups: groups.md
      - Share groups: share-groups.md
      - Dead letters: dead-letters.md
      - Streams groups: streams-groups.md
      - Differences from Kafka: differences.md
      - Not supported: not-supported.md
      - Limits: limits.md
      - Known bugs of clients: client-bugs.md
      - Glossary: glossary.md
  - Explanation:
      - Guarantees: guarantees.md
      - Failover: failures.md
      - Corruption and repair: damage.md
      - Performance benchmarks: performance.md
      - Design:
          - Architecture: architecture.md
          - How replication works: design-replication.md
          - How storage works: design-storage.md
          - How the cluster works: design-cluster.md
          - How the backup works: design-backup.md
          - Waiting and long work: scheduling.md
          - Numbered rules: rules.md
          - Decisions: decisions/README.md
  - Project:
      - Changes: repository/CHANGELOG.md
      - Contributing: repository/CONTRIBUTING.md
      - Extending kbroker: repository/EXTENDING.md
      - Tested clients: repository/tests/compat/README.md
      - Releasing: releasing.md
      - Report a vulnerability: repository/SECURITY.md
