# Runs the gate, and builds the package for arm64. The nightly and the release workflow call this one for all tests.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      all:
        description: Run all tests instead of the gate
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      CACHED: |
        target/registry
        target/debug/.fingerprint
        target/debug/build
        target/debug/deps
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade test builds the baseline from the history.
          fetch-depth: 0
      - name: Download the baseline's package
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          revision=$(cat tests/baseline/revision)
          mkdir -p target/baseline
          gh release download "$revision" --pattern 'skep_*_amd64.deb' --output "target/baseline/$revision.deb" ||
            echo "$revision is not published, so the tests build it"
      # Only main saves the cache, and only pull requests use it. So main and releases are always tested with a new build.
      - name: Restore the built dependencies
        id: cache
        uses: actions/cache/restore@v4
        with:
          path: ${{ env.CACHED }}
          key: build-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.github/Dockerfile') }}
          restore-keys: build-
          lookup-only: ${{ github.event_name != 'pull_request' }}
      - name: Make the Debian image
        run: docker build --tag skep-build .github
      - name: Write core dumps to files, as a test expects
        run: sudo sysctl kernel.core_pattern=core
      # The tests make namespaces and cgroups, and load eBPF programs. Their Docker Engines keep data in /var/lib, which must not be
      # an overlay.
      - name: Lint and test
        run: |
          docker run --rm --init --privileged --cgroupns=host --volume /var/lib --volume "$PWD:/skep" \
            --volume "$PWD/target/registry:/usr/local/cargo/registry" skep-build .ci/run ${{ inputs.all && '--all' || '' }}
      # Cargo compiles Skep's own crates again in each new checkout, and the test programs are most of the size.
      - name: Keep only the dependencies
        id: prune
        if: github.event_name == 'push' && github.ref == 'refs/heads/main' && steps.cache.outputs.cache-hit != 'true'
        run: |
          sudo chown -R "$USER" target/registry target/debug
          find target/debug/deps -type f \( -name '*skep*' -o ! -name '*.*' \) -delete
      - name: Save the built dependencies
        if: steps.prune.outcome == 'success'
        uses: actions/cache/save@v4
        with:
          path: ${{ env.CACHED }}
          key: ${{ steps.cache.outputs.cache-primary-key }}

  arm64:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Make the Debian image
        run: docker build --tag skep-build .github
      - name: Compile and package for arm64
        run: docker run --rm --init --volume "$PWD:/skep" skep-build cargo xtask package --debug --arch arm64
