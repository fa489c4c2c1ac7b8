# Tests every change. A tag such as v1.2.3 also builds all distributions and publishes them.
name: CI

on:
  push:
    branches: ['**']
    tags: ['v*']
  pull_request:
  workflow_dispatch:  # builds the distributions without publishing them

permissions:
  contents: read

jobs:
  quick:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - run: sh .github/fetch-previous-release.sh
      - uses: actions/setup-python@v6
        with:
          python-version: '3.15'
      - run: make test

  windows:
    runs-on: windows-2025
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: '3.15'
      - run: python -m pip install --constraint constraints.txt --build-constraint constraints.txt ".[server,dev,cachelib,celery,channels,django]" fastapi flask flask-caching pytest pytest-timeout
      - run: python -m pytest tests/systems/windows

  gate:
    uses: ./.github/workflows/check.yml

  wide:
    strategy:
      fail-fast: false
      matrix:
        arguments:
          - wide simulators
          - wide releases
          - wide hosts
          - wide features
          - wide clusters
          - wide networks
          - wide operators
          - wide mutants
          - wide compiled
          - wide site
          - wide systems
    uses: ./.github/workflows/check.yml
    with:
      arguments: ${{ matrix.arguments }}

  source:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: '3.15'
      - run: pipx run --python python3.15 build  # the source distribution and the pure wheel
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: test -f "dist/raft_http-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: actions/upload-artifact@v5
        with:
          name: source
          path: dist

  compiled:
    needs: source
    strategy:
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/setup-python@v6
        with:
          python-version: '3.15'
      - uses: actions/download-artifact@v6
        with:
          name: source
      - run: python -m pip install cibuildwheel==4.4.0
      - run: python -m cibuildwheel raft_http-*.tar.gz  # its settings are in pyproject.toml
      - uses: actions/upload-artifact@v5
        with:
          name: compiled-${{ matrix.os }}
          path: wheelhouse

  publish:
    if: github.ref_type == 'tag' && github.event_name == 'push'
    needs: [quick, gate, wide, source, compiled]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write  # trusted publishing: no password is stored
    steps:
      - uses: actions/download-artifact@v6
        with:
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@release/v1
