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

env:
  # A later compiler brings new lints.
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  # Finds the commonest mistakes in minutes. The gate repeats these checks.
  quick:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - name: Check the formatting
        run: .ci/step format
      - name: Test the Raft core
        run: .ci/step core-test
      - name: Run Clippy
        run: cargo clippy --workspace --all-targets --locked -- -D warnings
      - name: Run the short tests
        run: .ci/step quick-test

  gate:
    needs: quick
    runs-on: ubuntu-24.04
    timeout-minutes: 130
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The client of the last release is built from the history.
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - name: Install Maven
        run: |
          cd "$RUNNER_TEMP"
          mvn --quiet --batch-mode --strict-checksums org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy \
            -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin -DoutputDirectory=.
          tar -xf apache-maven-3.10.3-bin.tar.gz
          echo "$PWD/apache-maven-3.10.3/bin" >>"$GITHUB_PATH"
      - name: Install micromamba, for GCC and .ci/tool
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          post-cleanup: none
      - name: Install GCC, with the system's headers and libraries
        run: |
          cd "$RUNNER_TEMP"
          micromamba create --yes --quiet --prefix "$PWD/gcc" --channel conda-forge gcc_impl_linux-64=16
          mkdir compiler
          cat >compiler/cc <<END
          #!/bin/sh
          exec $PWD/gcc/bin/x86_64-conda-linux-gnu-cc --sysroot=/ -B/usr/lib/x86_64-linux-gnu -idirafter /usr/include/x86_64-linux-gnu "\$@"
          END
          chmod +x compiler/cc
          echo "$PWD/compiler" >>"$GITHUB_PATH"
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # As root, the gate installs its packages, and its faults get namespaces and file systems.
      - name: Run the gate
        timeout-minutes: 120 # Below the limit of the job, so that the logs of a hung run are kept.
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash .ci/run
      - name: Keep the log of each step
        if: always()
        uses: actions/upload-artifact@v7
        with:
          name: gate-logs-${{ github.run_attempt }}
          path: target/gate/*.log
          retention-days: 30
