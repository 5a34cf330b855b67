# The stages of .ci/run as jobs side by side, `make test` on the newest Python, and `make test slow` on macOS.
name: ci

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # .ci/run is written for root on Debian 12.
  debian:
    name: ${{ matrix.stages }}
    strategy:
      fail-fast: false
      matrix:
        stages: [serves docs test, clients, faults]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: debian:12
      # The faults need network namespaces and loop devices. The init process reaps the orphans of killed brokers.
      options: --init --privileged
      volumes: ["/dev:/dev"]
    steps:
      - name: Install git, without which the checkout has no history
        run: |
          apt-get update -qq
          apt-get install -qq -y --no-install-recommends ca-certificates git zstd
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the rolling upgrade starts from earlier commits
          persist-credentials: false
      - name: Keep Go's builds, Kafka's jars and the compiler's output
        uses: actions/cache@v4
        with:
          path: |
            ~/.cache/go-build
            ~/go/pkg/mod
            .cache/compat
            .cache/compiling-0
            .cache/kafka/*libs
          key: ${{ matrix.stages }}-${{ hashFiles('constraints.txt', 'tools/*-pom.xml', 'tests/**/go.sum') }}-${{ github.sha }}
          restore-keys: ${{ matrix.stages }}-${{ hashFiles('constraints.txt', 'tools/*-pom.xml', 'tests/**/go.sum') }}-
      - run: .ci/run packages environment toolchain ${{ matrix.stages }}

  newest-python:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: make test PYTHON=python CC=false

  # The tests' own Kubernetes needs cgroup v1, which hosted runners lack. So this job uses the runner's Docker and kind,
  # and skips the tests that crash a node or change the whole cluster (tests/kubernetes/README.md).
  containers:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      KBROKER_KUBERNETES_CONTEXT: kind-kbroker
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v4
        with:
          version: v3.19.0
      - uses: helm/kind-action@v1
        with:
          cluster_name: kbroker
      - run: .ci/run packages environment toolchain
      - name: Free port 9090, which the package's own Prometheus has taken
        run: sudo systemctl stop prometheus
      - name: Give the image to the cluster
        run: |
          make image
          kind load docker-image --name kbroker kbroker:test kbroker:test-full
      - run: .ci/run containers

  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make test slow PYTHON=python
