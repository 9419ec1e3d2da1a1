# Runs the gate, which CONTRIBUTING.md describes. `.ci/plan.py` assigns its steps to these jobs.
name: gate

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  build:
    uses: ./.github/workflows/job.yml
    with:
      job: build

  without-build:
    strategy:
      fail-fast: false
      matrix:
        job: [lints, readme]
    uses: ./.github/workflows/job.yml
    with:
      job: ${{ matrix.job }}

  with-build:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        job: [tests, seeds, processes]
    uses: ./.github/workflows/job.yml
    with:
      job: ${{ matrix.job }}
      takes-build: true
