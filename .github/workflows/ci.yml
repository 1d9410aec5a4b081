name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  stage:
    strategy:
      fail-fast: false
      matrix:
        stage: [check, quick, slow, python315, tools, upgrade, demo, containers, models, wheel]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests of compatibility run earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
      # As root, to install programs and to create network namespaces and small disks.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run --strict ${{ matrix.stage }}
