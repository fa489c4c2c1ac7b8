# Users get newer packages than constraints.txt pins. This finds a release that breaks the quick tests.
name: Newest versions

on:
  schedule:
    - cron: '23 4 * * 1'  # every Monday
  workflow_dispatch:

permissions:
  contents: read

jobs:
  quick:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - run: sh .github/fetch-previous-release.sh
      - uses: actions/setup-python@v6
        with:
          python-version: '3.15'
      - run: make test-newest
