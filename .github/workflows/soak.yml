# The long tests and the simulators, with new seeds each time.
name: Soak

on:
  schedule:
    - cron: '41 2 * * *'  # every night
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    strategy:
      fail-fast: false
      matrix:
        arguments:
          - soak tests-servers
          - soak tests-marks
          - soak tests-releases
          - soak tests-features
          - soak tests-faults
          - soak tests-fuzz
          - soak tests-state
          - soak tests-hosts
          - soak tests-membership
          - soak tests-clusters
          - soak tests-services
          - soak tests-rest
          - soak hypothesis
          - soak core
          - soak servers
          - soak releases
          - soak marks
          - soak site
          - soak explorer
          - soak explorer-2
    uses: ./.github/workflows/check.yml
    with:
      arguments: ${{ matrix.arguments }}
