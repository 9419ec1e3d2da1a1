# Runs the gate, which CONTRIBUTING.md describes. Add new checks to `.ci/plan.py`.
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
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      # A later compiler brings new lints, and may change the JSON that the check of the API reads.
      RUSTUP_TOOLCHAIN: 1.95.0
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The clients of the releases are built from the history.
          persist-credentials: false
      - name: Install micromamba, for .ci/tool
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          post-cleanup: none
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # As root, the gate installs its packages, and its faults get namespaces and file systems.
      - name: Run the gate
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash .ci/run
