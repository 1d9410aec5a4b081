name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stage:
    strategy:
      fail-fast: false
      matrix:
        stage:
          - campaigns
          - simulate
          - compiled
          - mutants
          - large-models
          - chaos
          - chaos-access
          - chaos-operator
          - chaos-proxies
          - chaos-redis
          - chaos-gateways
          - chaos-races
          - chaos-docker
          - chaos-compose
          - chaos-zones
          - chaos-network
          - chaos-overload
          - chaos-slow-nodes
          - chaos-storage
          - chaos-year
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests of compatibility run earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
      # As root, to install programs and to create network namespaces and small disks.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run --strict ${{ matrix.stage }}
