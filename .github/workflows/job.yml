# One job of `gate.yml`.
name: job

on:
  workflow_call:
    inputs:
      job:
        description: A key of `JOBS` in `.ci/plan.py`.
        type: string
        required: true
      takes-build:
        description: Whether the job begins with the result of the job `build`.
        type: boolean
        default: false

env:
  # A later compiler brings new lints.
  RUSTUP_TOOLCHAIN: 1.100.1
  JOB: ${{ inputs.job }}

jobs:
  run:
    name: ${{ inputs.job }}
    runs-on: ubuntu-24.04
    timeout-minutes: 70
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The client of the last release is built from the history.
          persist-credentials: false
      - uses: ./.github/actions/tools
      # Cargo builds a crate again if a source file is newer than its last build.
      - name: Date the sources by their commit
        run: git ls-files -z | xargs -0 touch --no-dereference --date "@$(git log -1 --format=%ct)"
      # The cache has only the work of others, so no run sees a crate of another commit.
      - name: Restore the tools and the crates of others
        uses: actions/cache@v5
        with:
          key: ${{ inputs.job }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/**', '.github/**') }}
          path: |
            ~/.cargo/registry
            target/tools
            target/debug/build
            target/loom/release/build
      - name: Download the build
        if: inputs.takes-build
        uses: actions/download-artifact@v8
        with:
          name: build
          path: ${{ runner.temp }}
      - name: Unpack the build
        if: inputs.takes-build
        run: tar --extract --file "$RUNNER_TEMP/build.tar.zst"
      # As root, the gate installs its packages, and its faults get namespaces and file systems.
      - name: Run the steps
        timeout-minutes: 60 # Below the limit of the job, so that the logs of a hung run are kept.
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash .ci/run --job "$JOB"
      - name: Keep the log and the time of each step
        if: always()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ inputs.job }}-${{ github.run_attempt }}
          path: |
            target/gate/*.log
            target/gate/times.tsv
          retention-days: 30
      # An archive keeps the times and modes of the files, which an artifact would lose.
      - name: Pack the build
        if: inputs.job == 'build'
        run: sudo tar --create --zstd --format posix --file "$RUNNER_TEMP/build.tar.zst" target/debug
      - name: Pass the build on
        if: inputs.job == 'build'
        uses: actions/upload-artifact@v7
        with:
          name: build
          path: ${{ runner.temp }}/build.tar.zst
          compression-level: 0
          overwrite: true
          retention-days: 1
      - name: Leave only the work of others for the cache
        run: |
          sudo rm -rf target/debug/build/ringraft* target/loom/release/build/ringraft*
          sudo chown --recursive "$USER" target ~/.cargo
