# Builds the compiled wheels and the compiled image, and tests each. Runs the tests under Wine and qemu.
# Publishes nothing.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  wheel:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: pip install build 'cibuildwheel>=3.2,<4'
      - run: UNPACK_ONLY=yes tools/build_wheel.sh dist
      - run: cibuildwheel build/unpacked --output-dir dist
        env:
          CIBW_BUILD: cp314-manylinux_*
          # The same variables and flags as in tools/build_wheel.sh.
          CIBW_ENVIRONMENT: >-
            HATCH_BUILD_HOOKS_ENABLE=1 HATCH_MYPYC_BUILD_DIR=/tmp/mypyc CPATH=/tmp/mypyc/build/kvstore
            CPPFLAGS="-fvisibility=hidden -flto=auto"
          CIBW_BEFORE_BUILD: mkdir -p /tmp/mypyc
          CIBW_TEST_COMMAND: sh {project}/tests/deploy/compiled_check.sh
      - uses: actions/upload-artifact@v5
        with:
          name: wheel-${{ matrix.runner }}
          path: dist/*.whl

  image:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: docker build --build-arg KVSTORE_FORM=compiled --tag kvstore .
      - run: docker run --rm --init --entrypoint sh kvstore -c "$(cat tests/deploy/compiled_check.sh)"

  platform:
    strategy:
      fail-fast: false
      matrix:
        platform: [windows, arm64]
    runs-on: ubuntu-24.04
    container:
      image: debian:12
      options: --privileged # for the network namespace of the tests under Wine
    timeout-minutes: 60
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      # Debian 12 has only Python 3.11.
      - run: micromamba create --yes --prefix /opt/python --channel conda-forge python=3.14
      - run: make test-${{ matrix.platform }} PYTHON=/opt/python/bin/python
