# The models for Spin, after a change of what they describe.
name: Models

on:
  push:
    branches: ['**']
    tags: ['v*']
    paths:
      - src/rafthttp/raft/**
      - src/rafthttp/features/cache/local/**
      - src/rafthttp/http/membership.py
      - harness/models/**
      - tests/harness/check_models.py
  pull_request:
    paths:
      - src/rafthttp/raft/**
      - src/rafthttp/features/cache/local/**
      - src/rafthttp/http/membership.py
      - harness/models/**
      - tests/harness/check_models.py
  workflow_dispatch:

permissions:
  contents: read

jobs:
  models:
    uses: ./.github/workflows/check.yml
    with:
      arguments: wide models
