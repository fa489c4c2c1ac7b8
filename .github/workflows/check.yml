# One call of `.ci/run`, for the other workflows.
name: Check

on:
  workflow_call:
    inputs:
      arguments:
        type: string
        default: ''  # the gate

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    container:
      image: python:3.15-bookworm  # the script installs Debian's packages
      options: --privileged --init  # tests mount small disks to fill them
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      # In the container, the checkout belongs to another user, and git would refuse to read it.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: sh .github/fetch-previous-release.sh
      - uses: mamba-org/setup-micromamba@v2  # the script installs Helm and the previous release's Python with it
      - run: bash .ci/run ${{ inputs.arguments }}
