# The make targets of .ci/run as parallel jobs, `make test` on the newest Python, and `make test slow` on macOS.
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
    name: ${{ matrix.targets }}
    strategy:
      fail-fast: false
      matrix:
        targets: [test style types docs, integration-python, integration-compiled, integration-sim]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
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
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          fetch-depth: 0 # the rolling upgrade starts from earlier commits
          persist-credentials: false
      - name: Install micromamba, which supplies the S3 server and other Pythons
        uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
        with:
          init-shell: none
      - name: Keep Go's builds, Kafka's jars and the compiler's output
        uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
        with:
          path: |
            ~/.cache/go-build
            ~/go/pkg/mod
            .cache/compat
            .cache/compiling-0
            .cache/kafka/*libs
          key: ${{ matrix.targets }}-${{ hashFiles('constraints.txt', 'tools/*-pom.xml', 'tests/**/go.sum') }}-${{ github.sha }}
          restore-keys: ${{ matrix.targets }}-${{ hashFiles('constraints.txt', 'tools/*-pom.xml', 'tests/**/go.sum') }}-
      - run: .ci/run ${{ matrix.targets }}

  newest-python:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.15"
      - run: make test PYTHON=python CC=false

  # The tests' own Kubernetes needs cgroup v1, which hosted runners lack. So this job uses the runner's Docker and kind,
  # and skips the tests that crash a node or change the whole cluster (tests/kubernetes/README.md).
  containers:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      KBROKER_KUBERNETES_CONTEXT: kind-kbroker
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: azure/setup-helm@1a275c3b69536ee54be43f2070a358922e12c8d4 # v4.3.1
        with:
          version: v3.19.0
      - uses: helm/kind-action@ef37e7f390d99f746eb8b610417061a60e82a6cc # v1.14.0
        with:
          cluster_name: kbroker
      - run: .ci/run image
      - name: Free port 9090, which the package's own Prometheus has taken
        run: sudo systemctl stop prometheus
      - name: Give the image to the cluster
        run: kind load docker-image --name kbroker kbroker:test kbroker:test-full
      - run: .ci/run integration-containers

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.13"
      - run: make test slow PYTHON=python
